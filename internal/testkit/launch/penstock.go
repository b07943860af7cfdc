package launch

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// Binary returns the path of the penstock under test. That is PENSTOCK_BINARY, which make sets, or else
// bin/test/penstock, which the first call builds.
var Binary = sync.OnceValues(func() (string, error) {
	if given := os.Getenv("PENSTOCK_BINARY"); given != "" {
		return given, nil
	}

	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "penstock").Output()
	if err != nil {
		return "", fmt.Errorf("find the module: %w", err)
	}

	path := filepath.Join(strings.TrimSpace(string(root)), "bin", "test", "penstock")
	build := exec.Command("go", "build", "-o", path, "penstock/cmd/penstock")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build penstock: %w: %s", err, out)
	}
	return path, nil
})

// Node describes the files and addresses of one Penstock server.
type Node struct {
	ID                        string
	DataDir, Config, Log      string
	HTTP, Raft, Gossip, Debug string
	Env                       []string // added to the variables of this process
}

// LayOut writes the configuration of a cluster into dir, and starts nothing. The nodes are n1, n2 and so on, with
// default settings. more may be nil, or returns further top-level sections for a node.
func LayOut(dir, name string, size int, more func(id string) string) ([]Node, error) {
	key, err := WriteGossipKey(dir)
	if err != nil {
		return nil, err
	}

	var nodes []Node
	var seeds []string
	for i := range size {
		addrs, err := FreeAddrs(4)
		if err != nil {
			return nil, err
		}

		id := fmt.Sprint("n", i+1)
		base := filepath.Join(dir, id)
		nodes = append(nodes, Node{id, base, base + ".yaml", base + ".log", addrs[0], addrs[1], addrs[2], addrs[3], nil})
		seeds = append(seeds, fmt.Sprintf("%q", addrs[2]))
	}

	for _, n := range nodes {
		text := fmt.Sprintf(configText, n.ID, n.DataDir, n.HTTP, n.Raft, n.Gossip, n.Debug, name, strings.Join(seeds, ", "), key)
		if more != nil {
			text += more(n.ID)
		}
		if err := os.WriteFile(n.Config, []byte(text), 0o600); err != nil {
			return nil, fmt.Errorf("write configuration: %w", err)
		}
	}
	return nodes, nil
}

const configText = `node: {id: %s, data_dir: %q, http: %q, raft: %q, gossip: %q, debug: %q}
cluster: {name: %s, seeds: [%s], gossip_keys: ["${file:%s}"]}
`

// Start runs the node. flags are added to "penstock server".
func (n Node) Start(binary string, flags ...string) (*Process, error) {
	cmd := exec.Command(binary, append([]string{"server", "--config", n.Config}, flags...)...)
	cmd.Env = append(os.Environ(), n.Env...)
	return Start(cmd, n.Log)
}

// WriteGossipKey writes a new key into dir, and returns the file's path.
func WriteGossipKey(dir string) (string, error) {
	key := make([]byte, 32)
	rand.Read(key)

	path := filepath.Join(dir, "gossip.key")
	if err := os.WriteFile(path, []byte(base64.StdEncoding.EncodeToString(key)), 0o600); err != nil {
		return "", fmt.Errorf("write gossip key: %w", err)
	}
	return path, nil
}
