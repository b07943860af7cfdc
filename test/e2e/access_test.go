package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// keys are the tokens of a test by name, and the entries of their file.
type keys struct {
	t      *testing.T
	dir    string
	tokens map[string]string
	lines  map[string]string
}

// newKeys makes one token for each name with these roles, by the command line as a user would.
func newKeys(t *testing.T, roles map[string][]string) *keys {
	k := &keys{t: t, dir: t.TempDir(), tokens: map[string]string{}, lines: map[string]string{}}
	for name, allow := range roles {
		args := []string{"token", "new", name, "-o", "json"}
		for _, r := range allow {
			args = append(args, "--allow", r)
		}
		out, err := exec.Command(binary, args...).Output()
		require.NoError(t, err)
		var made struct{ Token, Hash string }
		require.NoError(t, json.Unmarshal(out, &made))
		k.tokens[name] = made.Token
		k.lines[name] = fmt.Sprintf("  - {name: %s, hash: %q, allow: [\"%s\"]}\n", name, made.Hash, strings.Join(allow, `", "`))
	}
	return k
}

// write replaces a node's token file by a rename, and leaves out the given tokens.
func (k *keys) write(node string, without ...string) {
	text := "tokens:\n"
	for name, line := range k.lines {
		if !slices.Contains(without, name) {
			text += line
		}
	}
	path := filepath.Join(k.dir, node+".yaml")
	require.NoError(k.t, os.WriteFile(path+".new", []byte(text), 0o600))
	require.NoError(k.t, os.Rename(path+".new", path))
}

// configuration returns the node settings that enable these tokens.
func (k *keys) configuration() string {
	return fmt.Sprintf("auth: {tokens: \"${file:%s/{id}.yaml}\"}\n", k.dir)
}

var oneOfEach = map[string][]string{
	"producer": {"producer:orders"}, "consumer": {"consumer:orders"}, "viewer": {"viewer"}, "operator": {"operator"}, "admin": {"admin"},
	"root": {"producer:*", "consumer:*", "viewer", "operator", "admin"},
}

// startGuarded starts a cluster in which each node has a separate token file.
func startGuarded(t *testing.T, opts options, roles map[string][]string) (*group, *keys) {
	k := newKeys(t, roles)
	opts.Token, opts.Settings = k.tokens["root"], opts.Settings+k.configuration()
	g := newGroup(t, opts)
	for _, p := range g.nodes {
		k.write(p.ID)
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	return g, k
}

// ask sends a request with a token ("" for none), and returns the status and the response.
func (p *process) ask(token, method, path, body string) (int, string) {
	p.g.t.Helper()
	req, err := http.NewRequest(method, "http://"+p.HTTP+path, strings.NewReader(body))
	require.NoError(p.g.t, err)
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	req.Header.Set("Content-Type", "application/json")
	return roundTrip(p.g.t, req)
}

// matrix reads the allowed roles of each route from the table in docs/reference/roles.md.
func matrix(t *testing.T) map[string][]string {
	b, err := os.ReadFile("../../docs/reference/roles.md")
	require.NoError(t, err)
	out := map[string][]string{}
	for _, m := range regexp.MustCompile("(?m)^\\| `([A-Z]+ [^`]+)` \\|(.*)\\|$").FindAllStringSubmatch(string(b), -1) {
		out[m[1]] = nil
		for i, cell := range strings.Split(m[2], "|") {
			// The test's operator has the role for all channels.
			if mark := strings.TrimSpace(cell); mark == "x" || mark == "all" {
				out[m[1]] = append(out[m[1]], []string{"producer", "consumer", "viewer", "operator", "admin"}[i])
			}
		}
	}
	require.Greater(t, len(out), 20)
	return out
}

// The test tries each route and role of the documented matrix through the leader and a follower. Every node rejects
// wrong and removed tokens. The audit trail names the actor, and no log contains a token.
func TestAccessHoldsThroughAnyNode(t *testing.T) {
	t.Parallel()
	g, k := startGuarded(t, options{}, oneOfEach)
	ctx := context.Background()
	leader := g.leader()
	follower := g.follower()
	_, err := follower.ClientAs(k.tokens["admin"]).PutChannel(ctx, "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err, "forwarded to the leader with the actor")
	for i, p := range g.nodes {
		_, err := p.ClientAs(k.tokens["producer"]).Send(ctx, "orders", batch(p.ID, i, 1), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	waitApplied(t, g)
	for route, may := range matrix(t) {
		method, path, _ := strings.Cut(route, " ")
		path = strings.NewReplacer("{channel}", "orders", "{source}", "s", "{partition}", "p", "{id...}", "none", "{id}", "none", "{emitter}", "none").Replace(path)
		body := `{"bad` // every allowed act is rejected for its body, later
		if method == http.MethodGet || method == http.MethodDelete {
			body = ""
		}
		public := path == "/healthz" || path == "/readyz" || path == "/openapi.yaml" || strings.HasSuffix(path, "/inbound")
		for _, p := range []*process{leader, follower} {
			for name := range oneOfEach {
				if method == http.MethodDelete && (name == "admin" || name == "root") && strings.HasSuffix(path, "/orders") {
					continue // it would
				}
				status, response := p.ask(k.tokens[name], method, path, body)
				if name == "root" || public || slices.Contains(may, name) {
					require.NotContains(t, []int{401, 403}, status, "%s as %s at %s: %s", route, name, p.ID, response)
				} else {
					require.Equal(t, 403, status, "%s as %s at %s: %s", route, name, p.ID, response)
				}
			}
			for _, wrong := range []string{"", "pst_wrong_wrong_wrong_wrong_wrong_wrong_wrong"} {
				status, response := p.ask(wrong, method, path, body)
				require.Equal(t, public, status != 401, "%s at %s: %s", route, p.ID, response)
			}
		}
	}

	// The executing node no longer knows the token. The request is rejected through every node, and is not committed.
	send := func(p *process) (int, string) {
		return p.ask(k.tokens["producer"], "POST", "/v1/channels/orders/events", `{"n":1}`)
	}
	leader = g.leader()
	k.write(leader.ID, "producer")
	leader.Signal(syscall.SIGHUP)
	wait.For(t, "the leader rejects the token", func() error {
		if status, response := send(leader); status != 401 {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})
	ledger, err := g.client().Ledger(ctx, "orders")
	require.NoError(t, err)
	for _, p := range g.nodes {
		if p != leader {
			status, response := send(p)
			require.Equal(t, 403, status, "%s: %s", p.ID, response)
			require.Contains(t, response, `"committed":"no"`)
			require.Contains(t, response, "not known here")
		}
	}
	after, err := g.client().Ledger(ctx, "orders")
	require.NoError(t, err)
	require.Equal(t, ledger.Accepted, after.Accepted)

	// The token is gone from every file. Every node rejects it, without a signal.
	for _, p := range g.nodes {
		k.write(p.ID, "producer")
	}
	for _, p := range g.nodes {
		wait.For(t, p.ID+" rejects the token", func() error {
			if status, response := send(p); status != 401 {
				return fmt.Errorf("%d %s", status, response)
			}
			return nil
		})
	}
	acts, err := g.client().Audit(ctx, 1000)
	require.NoError(t, err)
	put := slices.IndexFunc(acts, func(r apitype.AuditRecord) bool {
		return r.Action == "channel.put" && r.Actor == "admin" && r.Result == "success"
	})
	require.GreaterOrEqual(t, put, 0, "%+v", acts)
	require.Equal(t, []string{"orders"}, acts[put].IDs)
	require.True(t, slices.ContainsFunc(acts, func(r apitype.AuditRecord) bool { return r.Actor == "viewer" && r.Result == "rejected" }), "rejected actions are recorded")
	for _, p := range g.nodes {
		log, err := os.ReadFile(p.Log)
		require.NoError(t, err)
		for name, token := range k.tokens {
			require.NotContains(t, string(log), token, "the token of %s is in the log of %s", name, p.ID)
		}
		require.NotContains(t, string(log), "sha256:")
	}
}

// Limits and log level change in the running process. The log lists the applied settings and those that need a restart.
// An invalid configuration changes nothing.
func TestSIGHUPAppliesReloadableSettings(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	p, ctx := g.nodes[0], context.Background()
	_, err := g.client().PutChannel(ctx, "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	deep := []byte(strings.Repeat("[", 100) + strings.Repeat("]", 100))
	status, response := p.post("/v1/channels/orders/events", "application/json", deep)
	require.Equal(t, 200, status, response)

	text, err := os.ReadFile(p.Config)
	require.NoError(t, err)
	reload := func(more string) {
		require.NoError(t, os.WriteFile(p.Config, append(slices.Clone(text), more...), 0o600))
		p.Signal(syscall.SIGHUP)
	}
	logged := func(want string) {
		wait.For(t, "log says "+want, func() error {
			log, err := os.ReadFile(p.Log)
			require.NoError(t, err)
			if !strings.Contains(string(log), want) {
				return fmt.Errorf("not yet")
			}
			return nil
		})
	}
	reload("limits: {depth: 50, header: 7s}\nlog: {level: debug}\n")
	logged(`"changed":["limits.depth: 512 -> 50","log.level: info -> debug"]`)
	logged(`"needs_restart":["limits.header: 5s -> 7s"]`)
	status, response = p.post("/v1/channels/orders/events", "application/json", deep)
	require.Equal(t, 400, status, response)
	logged(`"msg":"responded"`) // a line of debug

	reload("limits: {depth: many}\n")
	logged("configuration not reloaded")
	reload("auth: {tokens: \"${file:/nowhere}\"}\n")
	logged("tokens from ${file:/nowhere}")
	status, _ = p.post("/v1/channels/orders/events", "application/json", []byte(`1`))
	require.Equal(t, 200, status, "the node keeps its old configuration")
	require.Zero(t, p.Terminate())
}

// If the configuration loses its auth section, the node still requires tokens. It applies the other settings.
func TestSIGHUPDoesNotTurnTokensOff(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, k := startGuarded(t, options{Size: 1, Single: true}, oneOfEach)
	p := g.nodes[0]

	text, err := os.ReadFile(p.Config)
	require.NoError(t, err)
	var without []string
	for line := range strings.Lines(string(text)) {
		if !strings.Contains(line, "tokens:") {
			without = append(without, line)
		}
	}

	require.NoError(t, os.WriteFile(p.Config, []byte(strings.Join(without, "")+"limits: {depth: 50}\n"), 0o600))
	p.Signal(syscall.SIGHUP)
	wait.For(t, "reloadable settings are applied, and the tokens need a restart", func() error {
		log, err := os.ReadFile(p.Log)
		require.NoError(t, err)
		if !strings.Contains(string(log), "limits.depth: 512 -> 50") || !strings.Contains(string(log), `-> none"]`) {
			return fmt.Errorf("not yet")
		}
		return nil
	})

	status, response := p.ask("", "GET", "/v1/cluster", "")
	require.Equal(t, 401, status, response)
	status, response = p.ask(k.tokens["viewer"], "GET", "/v1/cluster", "")
	require.Equal(t, 200, status, response)
}

// Both load generators use their token at every node, also to read the nodes' CPU time. A caller without the right to
// send measures nothing.
func TestBenchSendsItsToken(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, k := startGuarded(t, options{}, map[string][]string{"root": {"producer:*", "viewer", "operator", "admin"}, "viewer": {"viewer"}})

	file := func(name string) string {
		path := filepath.Join(k.dir, name+".token")
		require.NoError(t, os.WriteFile(path, []byte(k.tokens[name]+"\n"), 0o600))
		return path
	}
	root := file("root")

	var r struct {
		Events, Accepted, Delivered int64
		ServerCPU                   *float64 `json:"server_cpu_seconds"`
	}

	bench(g, &r, "ingest", "measured", "--events", "200", "--batch", "10", "--connections", "3", "--to", "all", "--token-file", root)
	require.EqualValues(t, 200, r.Accepted)
	require.NotNil(t, r.ServerCPU)
	require.Positive(t, *r.ServerCPU)

	bench(g, &r, "emit", "--events", "200", "--token-file", root)
	require.EqualValues(t, 200, r.Delivered)

	stdout, _ := g.run(1, "", "bench", "ingest", "measured", "--events", "20", "--token-file", file("viewer"))
	require.Contains(t, stdout, "403 forbidden")

	_, stderr := g.run(1, "", "bench", "ingest", "measured", "--events", "20")
	require.Contains(t, stderr, "401 unauthorized")
	require.Contains(t, stderr, "--token-file")
}
