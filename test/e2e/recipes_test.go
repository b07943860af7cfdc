package e2e

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
)

// The tests in this file run the recipes of docs/guides/apis.md and examples/channels/apis, with only their hosts replaced.

// recipeNode is one node with the secrets of the recipes, and a stand-in for all of their services.
type recipeNode struct {
	*process
	standIn  string
	requests chan standInRequest
}

type standInRequest struct {
	*http.Request
	body string
}

func startRecipeNode(t *testing.T, more string) recipeNode {
	k := recipeNode{requests: make(chan standInRequest, 16)}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		k.requests <- standInRequest{r, string(body)}
		if r.URL.Path == "/token" {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"access_token":"the-access-token","token_type":"Bearer","expires_in":3600}`)
		}
	}))
	t.Cleanup(web.Close)
	k.standIn = web.URL
	env := []string{"PENSTOCK_SECRET_SLACK=T000/B000/XXXX"}
	for _, name := range []string{"GITHUB", "PAGERDUTY", "CRM", "AWS_ID", "AWS_KEY", "BOT", "SLACK_BOT", "TWILIO", "INVENTORY"} {
		env = append(env, "PENSTOCK_SECRET_"+name+"=the_secret_of_"+name)
	}
	k.process = startGroup(t, options{Size: 1, Single: true, Env: env, Settings: more}).nodes[0]
	return k
}

// recipe returns the channel of this name, from its example file or else from the page.
func recipe(t *testing.T, channel string) string {
	mark := "  - name: " + channel + "\n    semantics"
	files, err := filepath.Glob("../../examples/channels/apis/*.yaml")
	require.NoError(t, err)

	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		if strings.Contains(string(text), mark) {
			return string(text)
		}
	}
	return printedIn(t, "apis.md", mark)
}

var recipeHost = regexp.MustCompile(`https?://[a-z0-9.:-]+`)

func (k recipeNode) apply(t *testing.T, channel, host string) {
	runPenstock(t, 0, recipeHost.ReplaceAllString(recipe(t, channel), host), "--addr", k.HTTP, "channel", "apply", "-f", "-")
}

func (k recipeNode) send(t *testing.T, channel, data string) {
	status, response := k.post("/v1/channels/"+channel+"/events", "application/cloudevents+json",
		[]byte(`{"specversion":"1.0","id":"e-1","source":"/shop","type":"t","data":`+data+`}`))
	require.Equal(t, 200, status, response)
}

func hexSHA256(text string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
}

func githubSignature(secret, body string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(body))
	return fmt.Sprintf("sha256=%x", mac.Sum(nil))
}

func (k recipeNode) sendAsGitHub(t *testing.T, channel, body string) {
	r, err := http.NewRequest(http.MethodPost, "http://"+k.HTTP+"/v1/channels/"+channel+"/inbound", strings.NewReader(body))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-GitHub-Event", "pull_request")
	r.Header.Set("X-GitHub-Delivery", "d-1")
	r.Header.Set("X-Hub-Signature-256", githubSignature("the_secret_of_GITHUB", body))
	status, response := roundTrip(t, r)
	require.Equal(t, 200, status, response)
}

// next returns the stand-in's next request, which must have this method and path.
func (k recipeNode) next(t *testing.T, route string) standInRequest {
	select {
	case r := <-k.requests:
		require.Equal(t, route, r.Method+" "+r.URL.EscapedPath())
		return r
	case <-time.After(time.Minute):
		require.FailNow(t, "no request", route)
		return standInRequest{}
	}
}

func TestTheRecipesSendWhatTheirServicesDocument(t *testing.T) {
	t.Parallel()
	archive := t.TempDir()
	k := startRecipeNode(t, fmt.Sprintf("emitters: {file_dirs: [%q]}", archive))
	const pullRequest = `{"action": "opened", "sender":{"login":"ada"},"pull_request":{"title":"<!channel> \"R&D\"","html_url":"https://x/7"}}`

	t.Run("GitHub to Slack", func(t *testing.T) {
		require.LessOrEqual(t, strings.Count(recipe(t, "github"), "\n"), 20)
		dir := t.TempDir()
		require.NoError(t, os.WriteFile(filepath.Join(dir, "slack.yaml"), []byte(recipeHost.ReplaceAllString(recipe(t, "github"), k.standIn)), 0o600))
		shell := func(mark string) string {
			cmd := exec.Command("sh", "-ec", printedIn(t, "apis.md", mark, "penstock ", binary+" "))
			cmd.Dir = dir
			cmd.Env = []string{"PENSTOCK_ADDR=" + k.HTTP}
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
			return string(out)
		}
		const sample = `{"text":"ada opened https://github.com/acme/shop/pull/7: Fix it"}`
		require.Contains(t, shell("> pr.json"), sample)
		shell("--data pr.json")
		require.Equal(t, sample, k.next(t, "POST /services/T000/B000/XXXX").body)

		k.sendAsGitHub(t, "github", pullRequest)
		r := k.next(t, "POST /services/T000/B000/XXXX")
		require.Equal(t, "application/json", r.Header.Get("Content-Type"))
		require.JSONEq(t, `{"text":"ada opened https://x/7: &lt;!channel> \"R&amp;D\""}`, r.body)
	})

	t.Run("PagerDuty", func(t *testing.T) {
		k.apply(t, "incidents", k.standIn)
		k.send(t, "incidents", `{"message":"`+strings.Repeat("x", 2000)+`"}`)
		require.JSONEq(t, `{"routing_key":"the_secret_of_PAGERDUTY","event_action":"trigger","dedup_key":"`+hexSHA256(`["/shop","e-1"]`)+`",
			"payload":{"summary":"`+strings.Repeat("x", 1024)+`","source":"/shop","severity":"error"}}`, k.next(t, "POST /v2/enqueue").body)
	})

	t.Run("a PUT with OAuth2", func(t *testing.T) {
		k.apply(t, "customers", k.standIn)
		k.send(t, "customers", `{"id":4711,"name":"Ada","card":"4111"}`)
		token := k.next(t, "POST /token")
		client, secret, _ := token.BasicAuth()
		require.Equal(t, "penstock", client)
		require.Equal(t, "the_secret_of_CRM", secret)
		require.Equal(t, "grant_type=client_credentials&scope=contacts.write", token.body)
		r := k.next(t, "PUT /v2/contacts/4711")
		require.Equal(t, "Bearer the-access-token", r.Header.Get("Authorization"))
		require.Equal(t, hexSHA256(`["crm","/shop","e-1"]`), r.Header.Get("Idempotency-Key"))
		require.Equal(t, `{"name":"Ada"}`, r.body)
	})

	t.Run("a form for Twilio", func(t *testing.T) {
		k.apply(t, "texts", k.standIn)
		k.send(t, "texts", `{"phone":"+15550101","text":"R&D = fun","images":["a.png","b.png"]}`)
		r := k.next(t, "POST /2010-04-01/Accounts/AC123/Messages.json")
		require.Equal(t, "application/x-www-form-urlencoded", r.Header.Get("Content-Type"))
		require.Equal(t, "From=%2B15550100&To=%2B15550101&Body=R%26D+%3D+fun&MediaUrl=a.png&MediaUrl=b.png", r.body)
	})

	t.Run("a trailing slash", func(t *testing.T) {
		k.apply(t, "devices", k.standIn)
		k.send(t, "devices", `{"id":7,"status":"active"}`)
		require.Equal(t, `{"status":"active"}`, k.next(t, "PATCH /api/devices/7/").body)
	})

	t.Run("a Lambda function URL", func(t *testing.T) {
		k.apply(t, "uploads", k.standIn)
		k.send(t, "uploads", `{"file":"a.png"}`)
		r := k.next(t, "POST /")
		require.Regexp(t, `^AWS4-HMAC-SHA256 Credential=the_secret_of_AWS_ID/\d{8}/eu-west-1/lambda/aws4_request, SignedHeaders=.*host.*, Signature=[0-9a-f]{64}$`, r.Header.Get("Authorization"))
		require.Equal(t, `{"file":"a.png"}`, r.body)
	})

	t.Run("an unchanged GitHub handler", func(t *testing.T) {
		k.apply(t, "bot", k.standIn)
		k.sendAsGitHub(t, "bot", pullRequest)
		r := k.next(t, "POST /github")
		require.Equal(t, pullRequest, r.body)
		require.Equal(t, "pull_request", r.Header.Get("X-GitHub-Event"))
		require.Equal(t, "d-1", r.Header.Get("X-GitHub-Delivery"))
		require.Equal(t, githubSignature("the_secret_of_BOT", pullRequest), r.Header.Get("X-Hub-Signature-256"))
	})

	t.Run("an archive", func(t *testing.T) {
		runPenstock(t, 0, strings.Replace(recipe(t, "orders"), "/mnt/archive", archive, 1), "--addr", k.HTTP, "channel", "apply", "-f", "-")
		k.send(t, "orders", `{"id":1,"total":9.90,"customer":{"name":"Ada","address":{"country":"UK"}},"items":[{"sku":"a","engraving":"For Ada"}]}`)
		waitDelivered(t, k.Client(), "orders")
		out, err := exec.Command("grep", "-rh", "", archive).Output()
		require.NoError(t, err)
		require.Contains(t, string(out), `{"id":1,"total":9.90,"country":"UK","items":[{"sku":"a"}]}`)
		require.NotContains(t, string(out), "Ada")
	})
}

func TestTheRecipesGiveEachEventAKeyOfItsOwn(t *testing.T) {
	t.Parallel()
	k := startRecipeNode(t, "")
	k.apply(t, "incidents", k.standIn)
	k.apply(t, "customers", k.standIn)

	long := strings.Repeat("ü", 1000)
	events := []struct{ source, id string }{
		{"/eu", "42"}, {"/us", "42"}, {"/eu4", "2"}, {"/eu", long + "1"}, {"/eu", long + "2"},
	}
	dedupKeys, idempotencyKeys := map[string]bool{}, map[string]bool{}
	for i, e := range events {
		send := func(channel string) {
			status, response := k.post("/v1/channels/"+channel+"/events", "application/cloudevents+json", fmt.Appendf(nil,
				`{"specversion":"1.0","id":%q,"source":%q,"type":"t","data":{"message":"m","id":1,"name":"Ada"}}`, e.id, e.source))
			require.Equal(t, 200, status, response)
		}

		send("incidents")
		var incident struct {
			Key string `json:"dedup_key"`
		}
		require.NoError(t, json.Unmarshal([]byte(k.next(t, "POST /v2/enqueue").body), &incident))
		dedupKeys[incident.Key] = true

		send("customers")
		if i == 0 {
			k.next(t, "POST /token")
		}
		idempotencyKeys[k.next(t, "PUT /v2/contacts/1").Header.Get("Idempotency-Key")] = true

		require.Len(t, dedupKeys, i+1, "%+v", e)
		require.Len(t, idempotencyKeys, i+1, "%+v", e)
	}

	// PagerDuty takes 255 characters, and so do most APIs in a header.
	for _, keys := range []map[string]bool{dedupKeys, idempotencyKeys} {
		for key := range keys {
			require.Regexp(t, `^[!-~]{1,255}$`, key)
		}
	}
}

func TestAlertmanagerListsTheAlertsThatItsRecipeSends(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	k, address := startRecipeNode(t, ""), launch.FreeAddr(t)
	startTool(t, "alertmanager", "usr/bin/prometheus-alertmanager", "{route: {receiver: nobody}, receivers: [{name: nobody}]}",
		"--config.file=config", "--storage.path=data", "--web.listen-address="+address, "--cluster.listen-address=")
	waitListening(t, address)
	k.apply(t, "payments", "http://"+address)
	k.send(t, "payments", `{"order":12345678901234567890,"reason":"the \"card\"\nhas expired"}`)
	require.EqualValues(t, 1, waitDelivered(t, k.Client(), "payments").Emitters[0].Delivered)

	r, err := http.NewRequest(http.MethodGet, "http://"+address+"/api/v2/alerts", nil)
	require.NoError(t, err)
	_, alerts := roundTrip(t, r)
	require.Contains(t, alerts, `"labels":{"alertname":"PaymentFailed","order":"12345678901234567890"}`)
	require.Contains(t, alerts, `"summary":"the \"card\"\nhas expired"`)
}

func TestTheRecipesNoticeFailuresInsideA200(t *testing.T) {
	t.Parallel()
	k := startRecipeNode(t, "")

	// Each response is a 200. An empty class means that the event is delivered.
	for _, c := range []struct{ channel, response, class string }{
		{"announcements", `{"ok":true,"ts":"1.2"}`, ""},
		{"announcements", `{"ok":false,"error":"channel_not_found"}`, "permanent"},
		{"announcements", `{"ok":false,"error":"token_revoked"}`, "auth"},
		{"announcements", `{"ok":false,"error":"ratelimited"}`, "rate-limited"},
		{"announcements", `{"ok":false,"error":"internal_error"}`, "transient"},
		{"tags", `{"data":{"tagsAdd":{"userErrors":[]}}}`, ""},
		{"tags", `{"data":{"tagsAdd":{"userErrors":[{"message":"No such product"}]}}}`, "permanent"},
		{"tags", `{"data":null,"errors":[{"message":"Unknown field"}]}`, "permanent"},
		{"tags", `{"errors":[{"message":"Throttled","extensions":{"code":"THROTTLED"}}]}`, "rate-limited"},
		{"products", `{"errors":false,"items":[{"status":201}]}`, ""},
		{"products", `{"errors":true,"items":[{"status":400}]}`, "permanent"},
	} {
		api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, c.response)
		}))
		t.Cleanup(api.Close)
		k.apply(t, c.channel, api.URL)

		sample := filepath.Join(t.TempDir(), "event.json")
		require.NoError(t, os.WriteFile(sample, []byte(`{"channel":"C1","text":"Hello","id":"7","tags":["new"]}`), 0o600))
		emitter := map[string]string{"announcements": "slack", "tags": "shop", "products": "index"}[c.channel]

		exitCode, message := 0, "passed the test"
		if c.class != "" {
			exitCode, message = 1, "which webhook.classify calls "+c.class
		}
		out, _ := k.g.run(exitCode, "", "emitter", "test", c.channel+"/"+emitter, "--data", sample)
		require.Contains(t, out, message, c.response)
		require.Contains(t, out, c.response)
	}
}
