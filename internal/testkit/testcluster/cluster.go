// Package testcluster runs a cluster of real Penstock processes for a test.
//
// [Start] returns a cluster whose nodes are all ready. A test that must prepare files first, or that expects a start to
// fail, calls [New] and starts the nodes itself. Either way, every process is killed when the test ends, and a failed
// test shows the end of each node's log.
//
//	c := testcluster.Start(t, testcluster.Options{})
//	spec := `{"semantics": "at-least-once", "order": "none", "emitters": [{"name": "out", "kind": "stdout"}]}`
//	_, err := c.Client().PutChannel(t.Context(), "orders", json.RawMessage(spec), client.PutOptions{})
//	testcluster.Leader(t, c.Nodes).Kill()
//
// Methods fail the test instead of returning an error, and they wait no longer than [wait.Limit].
package testcluster

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// Options describe how a cluster differs from three nodes with default settings.
type Options struct {
	Name   string // of the cluster; "test" by default
	Size   int    // the number of nodes; 3 by default
	Single bool   // selects "wal.storage: disk", in which a node has no peers
	Binary string // [launch.Binary] by default

	// These are settings, written as in YAML. Small sizes make nodes trim their logs early, so that a short test sees it.
	Drain           string // drain; 10s by default
	SegmentBytes    string // wal.segment_bytes; 4MiB by default, because each new segment is filled with zeros
	MaxBytes        string // wal.max_bytes
	SnapshotBytes   string // cluster.snapshot_bytes
	TrailingEntries int    // cluster.trailing_entries

	// Settings holds further top-level sections for each node's configuration, in which {id} stands for the node's id.
	// It cannot repeat node, cluster, wal or dead_letter, so set other keys of those sections through Env.
	Settings string

	Env       []string // added to the environment of each process
	OpenFiles int      // each process's limit on open files; 0 keeps the test's own limit
	Profiles  bool     // opens each node's debug port

	// Token and TLS configure the clients that the cluster hands out. A nil TLS means plain HTTP.
	Token string
	TLS   *tls.Config
}

// Cluster is a set of nodes that share a name and a gossip key. Only one goroutine at a time may change it.
type Cluster struct {
	// A test may change the options. They then apply to later configurations, starts and clients.
	Options

	Dir   string   // holds the files of all nodes
	Nodes []*Node  // in the order in which they were added, including those that are not running
	Seeds []string // the gossip addresses of the original nodes

	t         testing.TB
	gossipKey string // the path of the key file
}

// Start starts a cluster, and waits until each node is ready.
func Start(t testing.TB, opts Options) *Cluster {
	t.Helper()
	c := New(t, opts)
	c.StartAll()
	return c
}

// New writes the configuration of the nodes n1, n2 and so on, without starting them.
func New(t testing.TB, opts Options) *Cluster {
	t.Helper()
	opts.Name = cmp.Or(opts.Name, "test")
	opts.Size = cmp.Or(opts.Size, 3)
	opts.Drain = cmp.Or(opts.Drain, "10s")
	opts.SegmentBytes = cmp.Or(opts.SegmentBytes, "4MiB")

	var err error
	if opts.Binary == "" {
		opts.Binary, err = launch.Binary()
		require.NoError(t, err)
	}

	c := &Cluster{Options: opts, Dir: t.TempDir(), t: t}
	c.gossipKey, err = launch.WriteGossipKey(c.Dir)
	require.NoError(t, err)
	t.Cleanup(c.stop)

	// Each configuration lists all nodes as seeds, so all addresses must be chosen first.
	for i := range opts.Size {
		n := c.NewNode(fmt.Sprint("n", i+1))
		c.Seeds = append(c.Seeds, n.Gossip)
	}
	for _, n := range c.Nodes {
		n.WriteConfig(c.Seeds)
	}
	return c
}

// NewNode chooses addresses and paths for one more node. The caller may change them before it calls [Node.WriteConfig].
func (c *Cluster) NewNode(id string) *Node {
	base := filepath.Join(c.Dir, id)
	n := &Node{
		ID:            id,
		Binary:        c.Binary,
		HTTP:          launch.FreeAddr(c.t),
		Raft:          launch.FreeAddr(c.t),
		Gossip:        launch.FreeAddr(c.t),
		DataDir:       base,
		DeadLetterDir: base + "-dlq",
		Config:        base + ".yaml",
		Log:           base + ".log",
		cluster:       c,
	}
	if c.Profiles {
		n.Debug = launch.FreeAddr(c.t)
	}
	c.Nodes = append(c.Nodes, n)
	return n
}

// StartAll starts every node, and waits until each is ready.
func (c *Cluster) StartAll() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.Start()
	}
	c.WaitReady()
}

// WaitReady waits until every node is ready.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	for _, n := range c.Nodes {
		n.WaitReady()
	}
}

// Node returns the first node with that id.
func (c *Cluster) Node(id string) *Node {
	c.t.Helper()
	for _, n := range c.Nodes {
		if n.ID == id {
			return n
		}
	}
	c.t.Fatalf("the cluster has no node %q", id)
	return nil
}

// Addresses returns the HTTP address of every node.
func (c *Cluster) Addresses() []string {
	var addresses []string
	for _, n := range c.Nodes {
		addresses = append(addresses, n.HTTP)
	}
	return addresses
}

// Client returns a new client that may call any node.
func (c *Cluster) Client() *client.Client {
	c.t.Helper()
	return c.newClient(c.Token, c.Addresses()...)
}

func (c *Cluster) newClient(token string, addresses ...string) *client.Client {
	c.t.Helper()
	api, err := client.New(client.Config{Addresses: addresses, Token: token, TLS: c.TLS})
	require.NoError(c.t, err)
	c.t.Cleanup(api.Close)
	return api
}

// Leader waits until the nodes name one of themselves as the leader, and returns that node. Either a majority of them
// must agree, or all of those that respond.
func Leader(t testing.TB, nodes []*Node) *Node {
	t.Helper()
	var leader *Node
	wait.For(t, "a leader", func() error {
		votes := leaderVotes(nodes)
		for _, n := range nodes {
			majority := votes[n.ID] > len(nodes)/2
			unanimous := votes[n.ID] > 0 && len(votes) == 1
			if majority || unanimous {
				leader = n
				return nil
			}
		}
		return fmt.Errorf("leaders seen: %v", votes)
	})
	return leader
}

// leaderVotes counts how many of the nodes name each id as the leader.
func leaderVotes(nodes []*Node) map[string]int {
	votes := map[string]int{}
	for _, n := range nodes {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		status, err := n.Client().Cluster(ctx)
		cancel()
		if err == nil && status.Leader != "" {
			votes[status.Leader]++
		}
	}
	return votes
}

func (c *Cluster) stop() {
	for _, n := range c.Nodes {
		n.Kill()
	}

	if !c.t.Failed() {
		return
	}
	for _, n := range c.Nodes {
		c.t.Logf("--- log of %s\n%s", n.ID, Tail(n.Log, 6000))
	}
}

// Tail returns the last bytes of a file as valid UTF-8, or "" if the file cannot be read.
func Tail(path string, size int) string {
	text, _ := os.ReadFile(path) // A node that never started has no log.
	text = text[max(0, len(text)-size):]
	return string(bytes.ToValidUTF8(text, []byte("?")))
}
