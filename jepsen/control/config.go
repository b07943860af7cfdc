//go:build linux

package control

import (
	"penstock/jepsen/client"

	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// The ports of a node (docs/internals/design/interfaces.md#public-interface). Every node has an address of its own, so all use the
// same.
const (
	PortHTTP   = 7070
	PortRaft   = 7071
	PortGossip = 7072
	PortDebug  = 7073
)

// NodeConfig holds the per-node settings.
type NodeConfig struct {
	ID, Addr        string
	DataDir, DLQDir string
	Seeds           []string // host addresses, self included
	Cluster         string
	GossipKey       string // path of the key file
	WALMaxBytes     string // with its unit, as the next two
	SegmentBytes    string
	SnapshotBytes   string
	Trailing        int // entries kept behind a snapshot
}

// YAML returns the node's configuration file. HTTP also listens on loopback, for the operator routes.
// Plaintext is explicitly allowed, because the namespaces are isolated.
func (c NodeConfig) YAML() string {
	seeds := make([]string, len(c.Seeds))
	for i, s := range c.Seeds {
		seeds[i] = fmt.Sprintf("%s:%d", s, PortGossip)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "node:\n  id: %s\n  data_dir: %s\n", c.ID, c.DataDir)
	fmt.Fprintf(&b, "  http: 0.0.0.0:%d\n  raft: %s:%d\n  gossip: %s:%d\n", PortHTTP, c.Addr, PortRaft, c.Addr, PortGossip)
	fmt.Fprintf(&b, "  sqs: 0.0.0.0:%s\n", client.PortSQS)
	fmt.Fprintf(&b, "  advertise: %s:%d\n  debug: 127.0.0.1:%d\n", c.Addr, PortRaft, PortDebug)
	b.WriteString("  insecure_plaintext: true\n")
	fmt.Fprintf(&b, "cluster:\n  name: %s\n  seeds: [%s]\n  snapshot_bytes: %s\n  trailing_entries: %d\n", c.Cluster, strings.Join(seeds, ", "), c.SnapshotBytes, c.Trailing)
	fmt.Fprintf(&b, "  gossip_keys: [\"${file:%s}\"]\n", c.GossipKey)
	fmt.Fprintf(&b, "wal:\n  storage: clustered\n  max_bytes: %s\n  segment_bytes: %s\n", c.WALMaxBytes, c.SegmentBytes)
	fmt.Fprintf(&b, "dead_letter:\n  directory: %s\n", c.DLQDir)
	b.WriteString("drain: 10s\n")
	return b.String()
}

// makeGossipKey makes the key of one run.
func makeGossipKey(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	key := make([]byte, 32)
	rand.Read(key)
	return os.WriteFile(path, []byte(base64.StdEncoding.EncodeToString(key)+"\n"), 0o600)
}
