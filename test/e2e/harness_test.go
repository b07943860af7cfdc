package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/testplugin"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// These are the documented exit codes of the binary.
const (
	exitDamage      = 3  // The log is corrupt.
	exitNothingSent = 5  // "penstock send" had nothing to send.
	exitDisk        = 10 // A write failed or hung, or a file is missing or corrupt.
	exitForeign     = 11 // The data directory belongs to another node or log, was wiped, or is an old copy.
	exitInUse       = 12 // Another process uses the data directory.
	exitNewerData   = 13 // The data needs a feature level that the binary does not know.
	exitDrainFailed = 14 // The node could not finish its shutdown in time.
	exitRemoved     = 15 // The node was removed from the cluster.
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

// options describe how a cluster differs from three default nodes.
type options = testcluster.Options

// group is the nodes of a cluster that a test currently works with. It adds this suite's helpers to a test cluster.
type group struct {
	t       *testing.T
	cluster *testcluster.Cluster
	nodes   []*process
}

// process is one penstock server.
type process struct {
	*testcluster.Node
	g *group
}

// startGroup starts a cluster and waits until each node is ready.
func startGroup(t *testing.T, opts options) *group {
	t.Helper()
	g := newGroup(t, opts)
	g.cluster.StartAll()
	return g
}

// newGroup lays out a cluster without starting it.
func newGroup(t *testing.T, opts options) *group {
	t.Helper()
	opts.Name = "e2e"
	g := &group{t: t, cluster: testcluster.New(t, opts)}
	for _, n := range g.cluster.Nodes {
		g.nodes = append(g.nodes, &process{Node: n, g: g})
	}
	return g
}

// layout returns a further node, which has no configuration yet and is not part of the group.
func (g *group) layout(id string) *process {
	return &process{Node: g.cluster.NewNode(id), g: g}
}

// add lays out one more node that joins through the seeds of the others.
func (g *group) add(id string) *process {
	p := g.layout(id)
	p.WriteConfig(append(slices.Clone(g.cluster.Seeds), p.Gossip))
	g.nodes = append(g.nodes, p)
	return p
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
	c, err := client.New(client.Config{Addresses: g.addresses(), Token: g.cluster.Token, TLS: g.cluster.TLS})
	require.NoError(g.t, err)
	g.t.Cleanup(c.Close)
	return c
}

func (g *group) addresses() []string {
	var out []string
	for _, p := range g.nodes {
		out = append(out, p.HTTP)
	}
	return out
}

// leader waits until the group's nodes agree on a leader among themselves.
func (g *group) leader() *process {
	g.t.Helper()
	var nodes []*testcluster.Node
	for _, p := range g.nodes {
		nodes = append(nodes, p.Node)
	}
	return g.nodes[slices.Index(nodes, testcluster.Leader(g.t, nodes))]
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
	req, err := http.NewRequest(method, "http://"+p.HTTP+path, bytes.NewReader(body))
	require.NoError(p.g.t, err)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if p.g.cluster.Token != "" {
		req.Header.Set("Authorization", "Bearer "+p.g.cluster.Token)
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
