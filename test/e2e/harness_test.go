package e2e

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/testplugin"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// binary is the penstock under test.
var binary string

func TestMain(m *testing.M) {
	if os.Getenv(pluginv1.CookieKey) != "" {
		plugin.Serve(map[string]plugin.Connector{"counter": {Source: &counter{}}, "test": testplugin.Connector})
		return
	}
	if config := os.Getenv(honestKey); config != "" {
		if err := produceHonestly(config); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	var err error
	if binary, err = launch.Binary(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	m.Run()
}

// options describe the differences from a cluster of three default nodes.
type options struct {
	nodes  int
	single bool
	drain  string
	binary string // default: the binary under test
	// segmentBytes and snapshotBytes make nodes trim their logs early, so that a short test sees it.
	segmentBytes, snapshotBytes string
	openFiles                   int    // the limit of open files of each process; 0: that of the test
	maxBytes                    string // of the log
	trailing                    int
	env                         []string
	// more is added to each node's configuration, with {id} replaced by its id. The group's clients send token.
	more, token string
	tls         *tls.Config // of the clients; nil for plaintext
}

// group is a cluster of real processes.
type group struct {
	t     *testing.T
	opts  options
	dir   string
	nodes []*process
	seeds []string
	// gossipKey is the file with the key that authenticates the nodes.
	gossipKey string
}

// process is one penstock server.
type process struct {
	g                       *group
	id, binary              string
	http, raft, gossip      string
	dir, dlq, config, logTo string

	current atomic.Pointer[launch.Process] // of the latest start

	mu      sync.Mutex
	clients map[string]*client.Client // by address and token
}

// startGroup starts a cluster and waits until each node is ready.
func startGroup(t *testing.T, opts options) *group {
	t.Helper()
	g := newGroup(t, opts)
	for _, p := range g.nodes {
		p.start()
	}
	for _, p := range g.nodes {
		p.waitReady(20 * time.Second)
	}
	return g
}

// newGroup lays out a cluster without starting it. At the end of the test everything is killed; a failed test shows the
// logs.
func newGroup(t *testing.T, opts options) *group {
	t.Helper()
	if opts.nodes == 0 {
		opts.nodes = 3
	}
	if opts.drain == "" {
		opts.drain = "10s"
	}
	if opts.segmentBytes == "" {
		opts.segmentBytes = "4MiB" // a segment is filled with zeros when it is made: many clusters on one small disk
	}
	g := &group{t: t, opts: opts, dir: t.TempDir()}
	for i := range opts.nodes {
		g.nodes = append(g.nodes, g.layout(fmt.Sprintf("n%d", i+1)))
		g.seeds = append(g.seeds, g.nodes[i].gossip)
	}
	var err error
	g.gossipKey, err = launch.WriteGossipKey(g.dir)
	require.NoError(t, err)
	for _, p := range g.nodes {
		p.writeConfig(g.seeds)
	}
	t.Cleanup(func() {
		for _, p := range g.nodes {
			p.kill()
		}
		if t.Failed() {
			for _, p := range g.nodes {
				t.Logf("--- log of %s\n%s", p.id, tailOf(p.logTo, 6000))
			}
		}
	})
	return g
}

func (g *group) layout(id string) *process {
	p := &process{g: g, id: id, binary: cmp.Or(g.opts.binary, binary), http: launch.FreeAddr(g.t), raft: launch.FreeAddr(g.t), gossip: launch.FreeAddr(g.t)}
	p.dir = filepath.Join(g.dir, id)
	p.dlq = filepath.Join(g.dir, id+"-dlq")
	p.config = filepath.Join(g.dir, id+".yaml")
	p.logTo = filepath.Join(g.dir, id+".log")
	return p
}

// add lays out one more node that joins through the seeds of the others.
func (g *group) add(id string) *process {
	p := g.layout(id)
	p.writeConfig(append(append([]string{}, g.seeds...), p.gossip))
	g.nodes = append(g.nodes, p)
	return p
}

func (p *process) writeConfig(seeds []string) {
	var b strings.Builder
	fmt.Fprintf(&b, "node: {id: %s, data_dir: %s, http: %q, raft: %q, gossip: %q, debug: \"\"}\n", p.id, p.dir, p.http, p.raft, p.gossip)
	fmt.Fprintf(&b, "cluster:\n  name: e2e\n")
	if !p.g.opts.single {
		fmt.Fprintf(&b, "  seeds: [%s]\n  gossip_keys: [%q]\n", quoted(seeds), "${file:"+p.g.gossipKey+"}")
	}
	if n := p.g.opts.trailing; n > 0 {
		fmt.Fprintf(&b, "  trailing_entries: %d\n", n)
	}
	if s := p.g.opts.snapshotBytes; s != "" {
		fmt.Fprintf(&b, "  snapshot_bytes: %s\n", s)
	}
	storage := "clustered"
	if p.g.opts.single {
		storage = "disk"
	}
	fmt.Fprintf(&b, "wal:\n  storage: %s\n", storage)
	fmt.Fprintf(&b, "  segment_bytes: %s\n", p.g.opts.segmentBytes)
	if s := p.g.opts.maxBytes; s != "" {
		fmt.Fprintf(&b, "  max_bytes: %s\n", s)
	}
	fmt.Fprintf(&b, "dead_letter: {directory: %s}\ndrain: %s\n", p.dlq, p.g.opts.drain)
	b.WriteString(strings.ReplaceAll(p.g.opts.more, "{id}", p.id))
	require.NoError(p.g.t, os.WriteFile(p.config, []byte(b.String()), 0o600))
}

func quoted(list []string) string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = fmt.Sprintf("%q", s)
	}
	return strings.Join(out, ", ")
}

// start runs the process; its output is appended to its log.
func (p *process) start() {
	p.g.t.Helper()
	cmd := exec.Command(p.binary, "server", "--config", p.config)
	if n := p.g.opts.openFiles; n > 0 {
		cmd = exec.Command("sh", "-c", fmt.Sprintf(`ulimit -n %d && exec "$0" server --config "$1"`, n), p.binary, p.config)
	}
	cmd.Env = append(os.Environ(), p.g.opts.env...)
	started, err := launch.Start(cmd, p.logTo)
	require.NoError(p.g.t, err)
	p.current.Store(started)
}

// kill sends SIGKILL, and returns when the process is gone.
func (p *process) kill() { p.current.Load().Kill() }

func (p *process) pid() int    { return p.current.Load().Pid() }
func (p *process) ended() bool { return p.current.Load().Ended() }

func (p *process) signal(s syscall.Signal) { require.NoError(p.g.t, p.current.Load().Signal(s)) }

// exit waits for the process to end by itself, and returns its exit code.
func (p *process) exit(within time.Duration) int {
	p.g.t.Helper()
	code, err := p.current.Load().Wait(within)
	if err != nil {
		require.FailNow(p.g.t, err.Error(), "%s\n%s", p.id, tailOf(p.logTo, 3000))
	}
	return code
}

// term is SIGTERM and the wait for the end.
func (p *process) term(within time.Duration) int {
	p.g.t.Helper()
	p.signal(syscall.SIGTERM)
	return p.exit(within)
}

func (p *process) waitReady(within time.Duration) {
	p.g.t.Helper()
	c := p.client()
	eventually(p.g.t, within, "node "+p.id+" ready", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		return c.Ready(ctx)
	})
}

// client asks this node alone.
func (p *process) client() *client.Client {
	return p.clientAs(p.g.opts.token)
}

// clientAs returns a client for only this node, with that token. Clients are cached by address and token. Otherwise a
// polling test would leave a connection open for each call, until the node rejects more.
func (p *process) clientAs(token string) *client.Client {
	p.g.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	key := fmt.Sprintf("%s %s %p", p.http, token, p.g.opts.tls)
	if c, ok := p.clients[key]; ok {
		return c
	}
	c, err := client.New(client.Config{Addresses: []string{p.http}, Token: token, TLS: p.g.opts.tls})
	require.NoError(p.g.t, err)
	p.g.t.Cleanup(c.Close)
	if p.clients == nil {
		p.clients = map[string]*client.Client{}
	}
	p.clients[key] = c
	return c
}

func newClient(t *testing.T, addresses ...string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Addresses: addresses})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// client asks any node.
func (g *group) client() *client.Client {
	c, err := client.New(client.Config{Addresses: g.addresses(), Token: g.opts.token, TLS: g.opts.tls})
	require.NoError(g.t, err)
	g.t.Cleanup(c.Close)
	return c
}

func (g *group) addresses() []string {
	var out []string
	for _, p := range g.nodes {
		out = append(out, p.http)
	}
	return out
}

// leader is the process that leads, as a majority of the nodes that respond see it.
func (g *group) leader() *process {
	g.t.Helper()
	var found *process
	eventually(g.t, 15*time.Second, "a leader", func() error {
		votes := map[string]int{}
		for _, p := range g.nodes {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			s, err := p.client().Cluster(ctx)
			cancel()
			if err == nil && s.Leader != "" {
				votes[s.Leader]++
			}
		}
		for _, p := range g.nodes {
			if votes[p.id] > len(g.nodes)/2 || votes[p.id] > 0 && len(votes) == 1 {
				found = p
				return nil
			}
		}
		return fmt.Errorf("leaders seen: %v", votes)
	})
	return found
}

func (g *group) follower() *process {
	l := g.leader()
	for _, p := range g.nodes {
		if p != l {
			return p
		}
	}
	return nil
}

// eventually polls until f succeeds. Use it to wait for another process. The timeout is part of the test's claim.
func eventually(t *testing.T, within time.Duration, what string, f func() error) {
	t.Helper()
	deadline := time.Now().Add(within)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			require.FailNow(t, "not within "+within.String()+": "+what, "%v", err)
		}
		time.Sleep(25 * time.Millisecond)
	}
}

func tailOf(path string, n int) string {
	b, _ := os.ReadFile(path)
	if len(b) > n {
		b = b[len(b)-n:]
	}
	return string(bytes.ToValidUTF8(b, []byte("?")))
}

// run runs a penstock command and returns its output. It fails the test unless the exit code is want.
func (g *group) run(want int, stdin string, args ...string) (stdout, stderr string) {
	g.t.Helper()
	return runPenstock(g.t, want, stdin, append([]string{"--addr", strings.Join(g.addresses(), ",")}, args...)...)
}

func runPenstock(t *testing.T, want int, stdin string, args ...string) (stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(stdin), &out, &errs
	_ = cmd.Run()
	require.Equal(t, want, cmd.ProcessState.ExitCode(), "penstock %s\nstdout: %s\nstderr: %s", strings.Join(args, " "), tailOfString(out.String()), tailOfString(errs.String()))
	return out.String(), errs.String()
}

func tailOfString(s string) string {
	if len(s) > 3000 {
		return "..." + s[len(s)-3000:]
	}
	return s
}

// freePortBase returns a value for "dev --port-base". The three nodes take four ports each, ten apart.
func freePortBase(t *testing.T) string { return fmt.Sprint(launch.Ports(t, 24)) }

// post sends a raw request to the node, and returns status and body. It fails the test if no response comes.
func (p *process) post(path, contentType string, body []byte) (status int, response string) {
	p.g.t.Helper()
	return p.do(http.MethodPost, path, contentType, body)
}

func (p *process) do(method, path, contentType string, body []byte) (status int, response string) {
	p.g.t.Helper()
	req, err := http.NewRequest(method, "http://"+p.http+path, bytes.NewReader(body))
	require.NoError(p.g.t, err)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if p.g.opts.token != "" {
		req.Header.Set("Authorization", "Bearer "+p.g.opts.token)
	}
	return roundTrip(p.g.t, req)
}

// roundTrip sends a request on a new connection and returns the response.
func roundTrip(t *testing.T, req *http.Request) (status int, response string) {
	t.Helper()
	resp, err := (&http.Client{Timeout: 30 * time.Second}).Do(req)
	require.NoError(t, err, "%s %s", req.Method, req.URL)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(b)
}
