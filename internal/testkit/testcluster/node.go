package testcluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// probeTimeout bounds one request of a poll, so that a frozen node does not hold up the next try.
const probeTimeout = 2 * time.Second

// Node is one Penstock server, across all of its starts. Its methods are safe for concurrent use. A test may change
// the fields while the node is stopped, and then calls [Node.WriteConfig].
type Node struct {
	ID     string
	Binary string
	Env    []string // added to the cluster's variables

	// These are the addresses on which the node listens. Debug is empty without [Options.Profiles].
	HTTP, Raft, Gossip, Debug string

	// These are the paths of the node's files. The output of every start is appended to Log.
	DataDir, DeadLetterDir, Config, Log string

	cluster *Cluster
	process atomic.Pointer[launch.Process] // of the latest start

	mu      sync.Mutex
	clients map[clientKey]*client.Client
}

type clientKey struct {
	address string
	token   string
	tls     *tls.Config
}

// WriteConfig writes the node's configuration file from its fields and the cluster's options.
func (n *Node) WriteConfig(seeds []string) {
	c := n.cluster
	var b strings.Builder

	fmt.Fprintf(&b, "node: {id: %s, data_dir: %q, http: %q, raft: %q, gossip: %q, debug: %q}\n",
		n.ID, n.DataDir, n.HTTP, n.Raft, n.Gossip, n.Debug)

	fmt.Fprintf(&b, "cluster:\n  name: %s\n", c.Name)
	if !c.Single {
		fmt.Fprintf(&b, "  seeds: [%s]\n", quoteAll(seeds))
		fmt.Fprintf(&b, "  gossip_keys: [%q]\n", "${file:"+c.gossipKey+"}")
	}
	if c.TrailingEntries > 0 {
		fmt.Fprintf(&b, "  trailing_entries: %d\n", c.TrailingEntries)
	}
	if c.SnapshotBytes != "" {
		fmt.Fprintf(&b, "  snapshot_bytes: %s\n", c.SnapshotBytes)
	}

	storage := "clustered"
	if c.Single {
		storage = "disk"
	}
	fmt.Fprintf(&b, "wal:\n  storage: %s\n  segment_bytes: %s\n", storage, c.SegmentBytes)
	if c.MaxBytes != "" {
		fmt.Fprintf(&b, "  max_bytes: %s\n", c.MaxBytes)
	}

	fmt.Fprintf(&b, "dead_letter: {directory: %q}\n", n.DeadLetterDir)
	fmt.Fprintf(&b, "drain: %s\n", c.Drain)
	b.WriteString(strings.ReplaceAll(c.Settings, "{id}", n.ID))

	require.NoError(c.t, os.WriteFile(n.Config, []byte(b.String()), 0o600))
}

func quoteAll(list []string) string {
	quoted := make([]string, len(list))
	for i, s := range list {
		quoted[i] = strconv.Quote(s)
	}
	return strings.Join(quoted, ", ")
}

// Start starts a process for the node, without waiting until it is ready.
func (n *Node) Start() {
	c := n.cluster
	c.t.Helper()

	cmd := exec.Command(n.Binary, "server", "--config", n.Config)
	if c.OpenFiles > 0 {
		script := fmt.Sprintf(`ulimit -n %d && exec "$0" server --config "$1"`, c.OpenFiles)
		cmd = exec.Command("sh", "-c", script, n.Binary, n.Config)
	}

	// The default would depend on the machine. A test can still choose another value through Env.
	fixed := []string{"PENSTOCK_LIMITS_DELIVERY_MEMORY=512MiB"}
	cmd.Env = slices.Concat(os.Environ(), fixed, c.Env, n.Env)

	process, err := launch.Start(cmd, n.Log)
	require.NoError(c.t, err)
	n.process.Store(process)
}

// WaitReady waits until the node reports that it is ready.
func (n *Node) WaitReady() {
	n.cluster.t.Helper()
	api := n.Client()
	wait.For(n.cluster.t, "node "+n.ID+" to be ready", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		defer cancel()
		return api.Ready(ctx)
	})
}

// Process returns the process of the latest start, or nil before the first one.
func (n *Node) Process() *launch.Process { return n.process.Load() }

// Pid returns the process id of the latest start.
func (n *Node) Pid() int { return n.Process().Pid() }

// Ended reports whether the process of the latest start has ended.
func (n *Node) Ended() bool { return n.Process().Ended() }

// Kill sends SIGKILL, and returns when the process is gone. It does nothing if the node is not running.
func (n *Node) Kill() { n.Process().Kill() }

// Signal sends a signal to the running process.
func (n *Node) Signal(s syscall.Signal) {
	n.cluster.t.Helper()
	require.NoError(n.cluster.t, n.Process().Signal(s))
}

// WaitExit waits for the process to end, and returns its exit code.
func (n *Node) WaitExit() int {
	n.cluster.t.Helper()
	code, err := n.Process().Wait(wait.Limit)
	require.NoError(n.cluster.t, err, "node %s", n.ID)
	return code
}

// Terminate sends SIGTERM, waits for the process to end, and returns its exit code.
func (n *Node) Terminate() int {
	n.cluster.t.Helper()
	n.Signal(syscall.SIGTERM)
	return n.WaitExit()
}

// Client returns a client that calls only this node, with the cluster's token.
func (n *Node) Client() *client.Client {
	return n.ClientAs(n.cluster.Token)
}

// ClientAs is like [Node.Client], with another token.
func (n *Node) ClientAs(token string) *client.Client {
	n.mu.Lock()
	defer n.mu.Unlock()

	// Reuse clients, or a test that polls would open connections until the node rejects them.
	key := clientKey{address: n.HTTP, token: token, tls: n.cluster.TLS}
	if api, ok := n.clients[key]; ok {
		return api
	}

	api := n.cluster.newClient(token, n.HTTP)
	if n.clients == nil {
		n.clients = map[clientKey]*client.Client{}
	}
	n.clients[key] = api
	return api
}
