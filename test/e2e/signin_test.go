package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/testcluster"
)

// tokenServer is the URL of oidc-provider; see testdata/token-server.mjs.
type tokenServer string

func startTokenServer(t *testing.T, life time.Duration) tokenServer {
	port, log := launch.Ports(t, 1), filepath.Join(t.TempDir(), "log")
	module := toolPath(t, "oidc-provider", "node_modules/oidc-provider/lib/index.js")
	p, err := launch.Start(exec.Command("node", "testdata/token-server.mjs", module, strconv.Itoa(port), fmt.Sprint(life.Seconds())), log)
	require.NoError(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("--- log of oidc-provider\n%s", testcluster.Tail(log, 4000))
		}
	})
	waitListening(t, launch.Addr(port))
	return tokenServer("http://" + launch.Addr(port))
}

// post returns the body of a response with the status 200.
func (s tokenServer) post(path, client, secret, body string) (string, error) {
	req, _ := http.NewRequest(http.MethodPost, string(s)+path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.SetBasicAuth(client, url.QueryEscape(secret))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", resp.Status, text)
	}
	return string(text), err
}

// protectedAPI asks the token server about each request's token, and quotes a token that it rejects.
type protectedAPI struct {
	server tokenServer

	mu       sync.Mutex
	latest   string
	rejected map[string]int // by token, for every token seen
	events   map[string]bool
}

func (a *protectedAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	text, err := a.server.post("/token/introspection", "api", "api", "token="+token)
	var state struct {
		Active bool
		Scope  string
	}
	if err != nil || json.Unmarshal([]byte(text), &state) != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if _, seen := a.rejected[token]; !seen {
		a.latest = token
		a.rejected[token] = 0
	}
	if !state.Active || state.Scope != "events.write" {
		a.rejected[token]++
		http.Error(w, "bad token "+token, http.StatusUnauthorized)
		return
	}
	a.events[r.Header.Get("ce-id")] = true
}

func (a *protectedAPI) latestToken() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.latest
}

func TestOAuth2LosesNothingWhenTheOwnerDiesATokenIsRevokedAndTheSecretRotates(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const life, firstSecret, secondSecret = 5 * time.Second, "first+secret/&%", "the second one"
	server := startTokenServer(t, life)
	api := &protectedAPI{server: server, rejected: map[string]int{}, events: map[string]bool{}}
	web := httptest.NewServer(api)
	t.Cleanup(web.Close)
	dir := t.TempDir()
	secretFile := filepath.Join(dir, "crm")
	install := func(secret string) {
		require.NoError(t, os.WriteFile(secretFile+".new", []byte(secret), 0o600))
		require.NoError(t, os.Rename(secretFile+".new", secretFile))
	}
	install(firstSecret)
	g := startGroup(t, options{Settings: fmt.Sprintf("emitters: {secret_dirs: [%q]}\n", dir)})
	c := g.client()
	g.run(0, channelFile(channelSpec("orders", "", fmt.Sprintf(`{"name":"crm","kind":"webhook","retry":{"backoff":{"max":"2s"}},"webhook":{"url":%q,
		"oauth2":{"token_url":"%s/token","client_id":"penstock","client_secret":"${file:%s}","scopes":["events.write"]}}}`, web.URL, server, secretFile))),
		"channel", "apply", "-f", "-")

	began, sent := time.Now(), 0
	sendFor := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			sendByID(t, c, "orders", batch("e", sent, 3))
			sent += 3
		}
	}
	sendFor(life)
	waitDelivered(t, c, "orders")
	passed, _ := g.run(0, "", "emitter", "test", "orders/crm")
	require.Regexp(t, `sign-in: +passed\nresult: +the destination responded with 200`, passed)

	// A token that has just appeared is the emitter's, and is not yet due for renewal.
	sendFor(time.Second / 2)
	waitDelivered(t, c, "orders")
	for known := api.latestToken(); api.latestToken() == known; {
		sendFor(time.Millisecond)
	}
	revoked := api.latestToken()
	_, err := server.post("/token/revocation", "penstock", firstSecret, "token="+revoked)
	require.NoError(t, err)
	sendFor(2 * time.Second)

	owners, err := ownersOf(g, "orders")
	require.NoError(t, err)
	owner := g.byID(owners[0])
	owner.Kill()
	sendFor(life)
	owner.Start()
	owner.WaitReady()
	waitDelivered(t, c, "orders")

	// The nodes get the new secret later than the server, so their last token expires.
	_, err = server.post("/rotate", "", "", secondSecret)
	require.NoError(t, err)
	sendFor(life + time.Second)
	failed, _ := g.run(1, "", "emitter", "test", "orders/crm")
	require.Regexp(t, `sign-in: +failed\nresult: +nothing was sent: the token server responded with 401 Unauthorized \(invalid_client\)`, failed)
	install(secondSecret)
	sendFor(time.Second)

	ledger := waitDelivered(t, c, "orders")
	checkBalanced(t, ledger)
	require.EqualValues(t, sent, ledger.Emitters[0].Delivered)
	require.Zero(t, ledger.Emitters[0].Dead)
	count, err := server.post("/count", "", "", "")
	require.NoError(t, err)
	requests, err := strconv.Atoi(count)
	require.NoError(t, err)
	t.Logf("%d token requests for %d events in %s", requests, sent, time.Since(began).Round(time.Second))
	require.Less(t, requests, int(time.Since(began)/(life*3/4))+10, "the renewals, and a few for the faults and the tests")

	shown, _ := g.run(0, "", "emitter", "show", "orders/crm", "-o", "json")
	for _, p := range g.nodes {
		shown += testcluster.Tail(p.Log, 1<<30)
	}
	api.mu.Lock()
	defer api.mu.Unlock()
	require.Len(t, api.events, sent+1, "with that of the test")
	require.NotZero(t, api.rejected[revoked])
	for token := range api.rejected {
		require.NotContains(t, shown+passed+failed, token)
	}
	require.NotContains(t, shown+failed, firstSecret)
}

func TestAnS3ServerAcceptsSignatureV4AndRejectsAWrongKey(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	store, dir := startVersity(t), t.TempDir()
	var mu sync.Mutex
	stored := map[string]string{} // by path and query, if the server has accepted it
	store.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		response := httptest.NewRecorder()
		server.ServeHTTP(response, r)
		if response.Code == http.StatusOK {
			mu.Lock()
			stored[r.URL.Path+"?"+r.URL.Query().Get("note")] = string(body)
			mu.Unlock()
		}
		w.WriteHeader(response.Code)
		_, _ = response.Body.WriteTo(w)
	})
	keyFile := filepath.Join(dir, "key")
	require.NoError(t, os.WriteFile(keyFile, []byte("a wrong key"), 0o600))
	g := startGroup(t, options{Size: 1, Single: true, Settings: fmt.Sprintf("emitters: {secret_dirs: [%q]}\n", dir)})
	emitter := func(name, webhook, more string) string {
		return fmt.Sprintf(`{"name":%q,"kind":"webhook",%s"webhook":{"url":"%s/%s/%[1]s%%20a+b?note=50%%25%%20off","method":"PUT","mode":"plain",%[5]s
			"aws":{"service":"s3","region":"us-east-1","access_key_id":"test","secret_access_key":"${file:%[6]s}"}}}`,
			name, more, store.URL, testbucket.Name, webhook, keyFile)
	}
	_, rejected := g.run(1, channelFile(channelSpec("own", "",
		`{"name":"e","kind":"webhook","webhook":{"url":"http://127.0.0.1:1/","aws":{"service":"s3","region":"us-east-1"}}}`)), "channel", "apply", "-f", "-")
	require.Contains(t, rejected, "emitters.aws_node_role")
	g.run(0, channelFile(channelSpec("files", "",
		emitter("each", `"path":"[data.name]","header_from":{"Idempotency-Key":"event.id"},`, ""),
		emitter("all", "", `"batch":{"events":10,"linger":"10ms"},`))), "channel", "apply", "-f", "-")

	failed, _ := g.run(1, "", "emitter", "test", "files/all")
	require.Contains(t, failed, "SignatureDoesNotMatch")
	require.NoError(t, os.WriteFile(keyFile, []byte("test-secret"), 0o600))

	want := map[string]string{}
	var events []string
	for i, name := range []string{"a b", "100%", "%20", "ä+&=?#:@", "dir/file"} {
		data := fmt.Sprintf(`{"name":%q,"pad":%q}`, name, strings.Repeat("x", 1000))
		events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/s","type":"t","data":%s}`, i, data))
		want["/events/each a+b/"+name+"?50% off"] = data
	}
	sendByID(t, g.client(), "files", []byte("["+strings.Join(events, ",")+"]"))
	for _, e := range waitDelivered(t, g.client(), "files").Emitters {
		require.EqualValues(t, len(events), e.Delivered)
	}
	mu.Lock()
	defer mu.Unlock()
	require.Subset(t, stored, want)
	require.Contains(t, stored["/events/all a+b?50% off"], "dir/file")
}

// channelFile returns the input of `channel apply` for one channel.
func channelFile(channel []byte) string { return `{"channels":[` + string(channel) + `]}` }
