package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// This runs the commands of docs/guides/teams.md, and those that it links to for events that were sent by mistake.
func TestTheGuideForTeamsWorksAsPrinted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}

	// Without a terminal, --yes stands in for the reader's answer.
	env := []string{"PATH=" + os.Getenv("PATH")}
	try := func(script string) (string, error) {
		cmd := exec.Command("sh", "-ec", strings.NewReplacer("penstock ", binary+" ", `--reason "`, `--yes --reason "`).Replace(script))
		cmd.Dir = dir
		cmd.Env = env
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	run := func(script string) string {
		out, err := try(script)
		require.NoError(t, err, out)
		return out
	}

	run(printedIn(t, "teams.md", "token new"))
	ci, err := os.ReadFile(filepath.Join(dir, "ci.token"))
	require.NoError(t, err)
	node := startGroup(t, options{
		Size:     1,
		Single:   true,
		Token:    strings.TrimSpace(string(ci)),
		Settings: fmt.Sprintf("auth: {tokens: \"${file:%s/tokens.yaml}\"}\nemitters: {secret_dirs: [%q]}", dir, dir+"/secrets"),
	}).nodes[0]
	env = append(env, "PENSTOCK_ADDR="+node.HTTP, "PENSTOCK_TOKEN_FILE=growth-oncall.token")

	var types sync.Map
	web := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { types.Store(r.Header.Get("ce-type"), true) }))
	t.Cleanup(web.Close)
	channel := printedIn(t, "teams.md", "channels:", "https://mail.example.com", web.URL, "/etc/penstock", dir)
	write("secrets/growth/mail-key", "a key of the team")
	write("channels/growth/email.yaml", channel)
	write("channels/payments/email.yaml", strings.Replace(channel, "growth.email", "payments.email", 1))
	run("penstock channel apply -f channels/ --token-file ci.token")

	run(printedIn(t, "teams.md", "emitter test"))
	out, err := try("penstock emitter pause payments.email/send")
	require.Error(t, err)
	require.Contains(t, out, `needs operator for channel "payments.email"`)

	run(`penstock emitter pause growth.email/send
		for type in promo receipt promo; do echo {} | penstock send growth.email --event-type $type --token-file growth-app.token; done`)

	const troubleshooting = "../operate/troubleshooting.md"
	run(printedIn(t, troubleshooting, "emitter pause growth.email"))
	require.Contains(t, run(printedIn(t, troubleshooting, "sent by mistake")), "discarded 2 events")
	run(printedIn(t, troubleshooting, "emitter resume growth.email"))

	wait.Until(t, wait.Limit, func() bool { _, ok := types.Load("receipt"); return ok }, "the receipt arrives")
	_, sent := types.Load("promo")
	require.False(t, sent)
}

func TestTheGuideForTeamsPagesEachTeamForItsChannels(t *testing.T) {
	systems.Only(t)
	t.Parallel()

	var paged sync.Map
	pager := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { paged.Store(r.URL.Path, true) }))
	t.Cleanup(pager.Close)

	config := printedIn(t, "teams.md", "receivers:", "https://oncall.example", pager.URL, "route:\n", "route:\n  group_wait: 1s\n")
	address := launch.FreeAddr(t)
	startTool(t, "alertmanager", "usr/bin/prometheus-alertmanager", config,
		"--config.file=config", "--storage.path=data", "--web.listen-address="+address, "--cluster.listen-address=")
	waitListening(t, address)

	for channel, path := range map[string]string{"growth.email": "/growth", "": "/pager"} {
		alert := fmt.Sprintf(`[{"labels":{"alertname":"Finding","severity":"critical","channel":%q}}]`, channel)
		req, err := http.NewRequest(http.MethodPost, "http://"+address+"/api/v2/alerts", strings.NewReader(alert))
		require.NoError(t, err)
		req.Header.Set("Content-Type", "application/json")
		status, response := roundTrip(t, req)
		require.Equal(t, http.StatusOK, status, response)

		wait.Until(t, wait.Limit, func() bool { _, ok := paged.Load(path); return ok }, "a page for %s", path)
	}
}

func TestApplyWarnsOfExpiryBeforeItAsks(t *testing.T) {
	t.Parallel()
	node := startGroup(t, options{Size: 1, Single: true}).nodes[0]
	apply := func(delay string, flags ...string) string {
		cmd := exec.Command(binary, append([]string{"--addr", node.HTTP, "channel", "apply", "-f", "-"}, flags...)...)
		cmd.Stdin = strings.NewReader(`channels: [{name: c, semantics: at-least-once, order: none, emitters: [
			{name: e, kind: webhook, webhook: {url: "http://127.0.0.1:1"}, expire_after: 1h, delay: ` + delay + `}]}]`)
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	apply("24h")
	status, response := node.post("/v1/channels/c/events", "application/json", []byte("{}"))
	require.Equal(t, http.StatusOK, status, response)

	require.Regexp(t, `(?s)are discarded.*may be sent at once`, apply("1h"))
	require.Equal(t, 1, strings.Count(apply("1h", "--yes"), "are discarded"))
}
