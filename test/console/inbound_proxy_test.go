package console

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

const (
	inboundPath   = "/v1/channels/github/inbound"
	inboundSecret = "the-signing-secret-of-this-test"
	inboundSpec   = `{"name": "github", "semantics": "at-least-once", "order": "none",
		"inbound": {"scheme": "github", "secrets": ["${env:PENSTOCK_SECRET_GITHUB}"]}}`
)

// The nodes have no tokens and nginx connects over loopback, so a request that slipped through would act as an admin.
func TestTheGuidesProxyExposesOnlyTheInboundPath(t *testing.T) {
	systems.Only(t)
	dir := t.TempDir()
	nodes, web := startOpenTLSCluster(t, dir)
	_, err := nodes.Client().PutChannel(t.Context(), "github", []byte(inboundSpec), client.PutOptions{})
	require.NoError(t, err)
	proxy := startInboundProxy(t, dir, nodes, web)

	// Go's client sends each path as it is written, without cleaning it.
	request := func(t *testing.T, method, url, body, secret string) (int, string) {
		r, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
		require.NoError(t, err)
		signAsGitHub(r, body, secret)
		r.Header.Set("Expect", "100-continue") // so that a 413 doesn't race with the upload

		response, err := web.Do(r)
		require.NoError(t, err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.StatusCode, string(text)
	}

	t.Run("signed webhooks pass, up to the node's size limit", func(t *testing.T) {
		for _, webhook := range []struct {
			size   int
			secret string
			want   int
		}{
			{100, inboundSecret, http.StatusOK},
			{200, "another secret", http.StatusUnauthorized},
			{4 << 20, inboundSecret, http.StatusOK},
			{4<<20 + 1, inboundSecret, http.StatusRequestEntityTooLarge},
		} {
			body := `{"a":"` + strings.Repeat("x", webhook.size-len(`{"a":""}`)) + `"}`
			status, text := request(t, http.MethodPost, proxy+inboundPath, body, webhook.secret)
			require.Equal(t, webhook.want, status, "%d bytes: %s", webhook.size, text)
		}

		ledger, err := nodes.Client().Ledger(t.Context(), "github")
		require.NoError(t, err)
		require.EqualValues(t, 2, ledger.Accepted)
	})

	t.Run("other paths stop at nginx", func(t *testing.T) {
		status, text := request(t, http.MethodGet, "https://"+nodes.Nodes[0].HTTP+"/v1/channels", "", "")
		require.Equal(t, http.StatusOK, status, "without the proxy, the API is open: %s", text)

		for _, path := range []string{
			"/v1/channels", "/v1/channels/github", "/v1/channels/github/events", "/console/", "/metrics",
			"//v1/channels",
			"/v1/channels/other/inbound",
			"/v1/channels//inbound",
			"/v1/channels/github/events%3f/inbound",
			"/v1/channels/github/events?" + inboundPath,
			inboundPath + "/../events",
			inboundPath + "//../events",
			inboundPath + "/%2e%2e/events",
			inboundPath + "%2f%2e%2e%2fevents",
			inboundPath + "/%252e%252e/events",
			inboundPath + "/../../../../console/",
		} {
			for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
				status, text := request(t, method, proxy+path, "", inboundSecret)
				require.Equal(t, http.StatusNotFound, status, "%s %s", method, path)
				require.Contains(t, text, "nginx", "%s %s reached a node", method, path)
			}
		}
	})

	// nginx matches these to the inbound location, but a node would route them elsewhere if it saw them unchanged.
	t.Run("disguised paths reach only the inbound route", func(t *testing.T) {
		for _, path := range []string{
			"/" + inboundPath,
			"/console/%2e%2e" + inboundPath,
			"/v1/channels/github%2finbound",
		} {
			status, text := request(t, http.MethodGet, proxy+path, "", "")
			require.Equal(t, http.StatusOK, status, path)
			require.Contains(t, text, "Send signed webhooks here", path)
		}
	})

	// A flood makes connections to every node fail, as this restart does. By default, nginx then avoids them all for a while.
	t.Run("a failed connection takes no node out of use", func(t *testing.T) {
		for _, n := range nodes.Nodes {
			n.Kill()
		}
		status, _ := request(t, http.MethodPost, proxy+inboundPath, "{}", inboundSecret)
		require.Equal(t, http.StatusBadGateway, status)

		for _, n := range nodes.Nodes {
			n.Start()
		}
		nodes.Nodes[0].WaitReady()
		status, text := request(t, http.MethodPost, proxy+inboundPath, "{}", inboundSecret)
		require.NotEqual(t, http.StatusBadGateway, status, text)
	})

	// Stand-ins take the nodes' places, so that the failures come after nginx has sent the request.
	t.Run("a webhook goes on after a crash and after a 503", func(t *testing.T) {
		certificate, err := tls.LoadX509KeyPair(filepath.Join(dir, "tls/n1.pem"), filepath.Join(dir, "tls/n1.key"))
		require.NoError(t, err)

		for i, respond := range []http.HandlerFunc{
			func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
			func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) },
			func(http.ResponseWriter, *http.Request) {},
		} {
			nodes.Nodes[i].Kill()
			listener, err := tls.Listen("tcp", nodes.Nodes[i].HTTP, &tls.Config{Certificates: []tls.Certificate{certificate}})
			require.NoError(t, err)
			standIn := &http.Server{Handler: respond}
			go func() { _ = standIn.Serve(listener) }()
			defer standIn.Close()
		}

		for range nodes.Nodes {
			status, text := request(t, http.MethodPost, proxy+inboundPath, "{}", inboundSecret)
			require.Equal(t, http.StatusOK, status, text)
		}
	})
}

func signAsGitHub(r *http.Request, body, secret string) {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-GitHub-Event", "push")
	r.Header.Set("X-GitHub-Delivery", fmt.Sprint("delivery-", len(body)))
	r.Header.Set("X-Hub-Signature-256", fmt.Sprintf("sha256=%x", mac.Sum(nil)))
}

// startOpenTLSCluster starts three nodes without tokens, with certificates in dir/tls, and returns a client that trusts them.
func startOpenTLSCluster(t *testing.T, dir string) (*testcluster.Cluster, *http.Client) {
	binary, err := launch.Binary()
	require.NoError(t, err)
	issue := exec.Command(binary, "tls", "init", "--cluster", "test", "n1", "n2", "n3")
	issue.Dir = dir
	out, err := issue.CombinedOutput()
	require.NoError(t, err, "%s", out)

	ca, err := os.ReadFile(filepath.Join(dir, "tls/ca.pem"))
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(ca))

	nodes := testcluster.Start(t, testcluster.Options{
		Settings: fmt.Sprintf(`tls: {cert: "%[1]s/{id}.pem", key: "%[1]s/{id}.key", ca: "%[1]s/ca.pem"}
auth: {allowed_hosts: [penstock]}
`, filepath.Join(dir, "tls")),
		Env: []string{"PENSTOCK_SECRET_GITHUB=" + inboundSecret},
		TLS: &tls.Config{RootCAs: roots},
	})

	web := &http.Client{
		Timeout:       patience,
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ExpectContinueTimeout: patience},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	t.Cleanup(web.CloseIdleConnections)
	return nodes, web
}

// startInboundProxy runs the guide's nginx block, with only its addresses and file names replaced, and returns its URL.
func startInboundProxy(t *testing.T, dir string, nodes *testcluster.Cluster, web *http.Client) string {
	guide, err := os.ReadFile("../../docs/guides/inbound.md")
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)```nginx\n(.*?)```").FindSubmatch(guide)
	require.NotNil(t, block, "the guide has no nginx example")

	address := launch.FreeAddr(t)
	printed := strings.NewReplacer(
		"10.0.0.1:7070", nodes.Nodes[0].HTTP,
		"10.0.0.2:7070", nodes.Nodes[1].HTTP,
		"10.0.0.3:7070", nodes.Nodes[2].HTTP,
		"listen 443", "listen "+address,
		"/etc/nginx/tls/hooks", filepath.Join(dir, "tls/n1"),
		"/etc/penstock", dir,
	).Replace(string(block[1]))
	startNginx(t, dir, printed)

	url := "https://" + address
	wait.For(t, "nginx responds", func() error {
		response, err := web.Get(url)
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	return url
}
