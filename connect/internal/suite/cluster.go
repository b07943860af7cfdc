package suite

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Cluster is three real nodes with one channel.
type Cluster struct {
	t     testing.TB
	dir   string
	addrs []string
	nodes map[string]*Process // by id
}

// StartCluster starts a cluster and waits until all nodes are ready. env is added to their environment.
func StartCluster(t testing.TB, env ...string) *Cluster {
	c := &Cluster{t: t, dir: t.TempDir(), nodes: map[string]*Process{}}
	key := c.file(base64.StdEncoding.EncodeToString([]byte("a gossip key for tests, 32 bytes")))
	seeds := []string{FreeAddr(t), FreeAddr(t), FreeAddr(t)}

	for i, gossip := range seeds {
		id, addr := fmt.Sprint("n", i+1), FreeAddr(t)
		config := c.file(string(JSON(t, Map{
			"node":     Map{"id": id, "data_dir": t.TempDir(), "http": addr, "raft": FreeAddr(t), "gossip": gossip, "debug": ""},
			"cluster":  Map{"name": "connect", "seeds": seeds, "gossip_keys": []string{"${file:" + key + "}"}},
			"wal":      Map{"segment_bytes": "16MiB"},
			"emitters": Map{"secret_dirs": []string{c.dir}},
		})))

		node := NewProcess(t, Binary(t, "penstock"), "server", "--config", config)
		node.Env = append([]string{"AWS_EC2_METADATA_DISABLED=true"}, env...)
		node.Start()
		c.nodes[id] = node
		c.addrs = append(c.addrs, addr)
	}

	c.waitReady()
	return c
}

func (c *Cluster) waitReady() {
	out, err := c.Run("health", "--ready", "--wait", waitTimeout.String())
	require.NoError(c.t, err, out)
}

// file writes a new file in the directory from which the nodes take secrets.
func (c *Cluster) file(content string) (path string) {
	f, err := os.CreateTemp(c.dir, "")
	require.NoError(c.t, err)
	_, err = f.WriteString(content)
	require.NoError(c.t, errors.Join(err, f.Close()))
	return f.Name()
}

// Run runs a penstock command against the cluster, and returns all its output.
func (c *Cluster) Run(args ...string) (string, error) {
	args = append([]string{"--addr", strings.Join(c.addrs, ",")}, args...)
	out, err := exec.CommandContext(c.t.Context(), Binary(c.t, "penstock"), args...).CombinedOutput()
	return string(out), err
}

// request tries each node in turn until one returns 200. It is safe for concurrent use.
func (c *Cluster) request(method, path string, body []byte) (response []byte, err error) {
	for _, addr := range c.addrs {
		if response, err = roundTrip(method, "http://"+addr+path, body); err == nil {
			break
		}
	}
	return response, err
}

func roundTrip(method, url string, body []byte) ([]byte, error) {
	req, err := http.NewRequest(method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Close = true
	req.Header.Set("Content-Type", "application/cloudevents-batch+json")

	resp, err := (&http.Client{Timeout: waitTimeout}).Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	response, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", resp.Status, response)
	}
	return response, err
}

func (c *Cluster) get(path string, v any) {
	Eventually(c.t, "GET "+path, func() error {
		response, err := c.request(http.MethodGet, path, nil)
		if err != nil {
			return err
		}
		return json.Unmarshal(response, v)
	})
}

// owner returns a node that runs connectors, and their process ids.
func (c *Cluster) owner() (node *Process, connectors []int) {
	Eventually(c.t, "a connector", func() error {
		for _, node = range c.nodes {
			if connectors = node.children(); len(connectors) > 0 {
				return nil
			}
		}
		return errors.New("no node has a child process")
	})
	return node, connectors
}

// KillConnectors waits until a connector is running, and then kills the connectors of all nodes.
func (c *Cluster) KillConnectors() {
	c.owner()
	for _, node := range c.nodes {
		for _, pid := range node.children() {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// PeakMemory returns the highest resident size in MiB that a running connector has had.
func (c *Cluster) PeakMemory() (mebibytes int) {
	for _, node := range c.nodes {
		for _, pid := range node.children() {
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
			_, line, _ := strings.Cut(string(status), "VmHWM:")
			var kibibytes int
			_, _ = fmt.Sscan(line, &kibibytes) // the process may have ended
			mebibytes = max(mebibytes, kibibytes>>10)
		}
	}
	return mebibytes
}

// KillOwner kills a node that runs a connector, calls meanwhile, and starts the node again.
func (c *Cluster) KillOwner(meanwhile func()) {
	node, _ := c.owner()
	c.kill(node, meanwhile)
}

// KillSourceOwner is KillOwner for a channel that has a source as well as a sink.
func (c *Cluster) KillSourceOwner(meanwhile func()) {
	var status struct{ Sources []struct{ Owner string } }
	Eventually(c.t, "the source's owner", func() error {
		c.get("/v1/channels/"+channelName+"/sources", &status)
		if status.Sources[0].Owner == "" {
			return errors.New("it has none")
		}
		return nil
	})
	c.kill(c.nodes[status.Sources[0].Owner], meanwhile)
}

// KillLeader kills the leader, calls meanwhile, and starts the node again.
func (c *Cluster) KillLeader(meanwhile func()) {
	var status struct{ Leader string }
	Eventually(c.t, "a leader", func() error {
		c.get("/v1/cluster", &status)
		if status.Leader == "" {
			return errors.New("none is known")
		}
		return nil
	})
	c.kill(c.nodes[status.Leader], meanwhile)
}

func (c *Cluster) kill(node *Process, meanwhile func()) {
	node.Stop()
	meanwhile()
	node.Start()
	c.waitReady()
}

// logs returns the output of all nodes.
func (c *Cluster) logs() (all string) {
	for _, node := range c.nodes {
		all += node.Log()
	}
	return all
}

// Metrics returns the metrics of all nodes that respond.
func (c *Cluster) Metrics() (all string) {
	for _, addr := range c.addrs {
		text, _ := roundTrip(http.MethodGet, "http://"+addr+"/metrics", nil)
		all += string(text)
	}
	return all
}

// Sum adds up a metric over all its labels and nodes.
func (c *Cluster) Sum(metric string) (sum float64) {
	for line := range strings.Lines(c.Metrics()) {
		if fields := strings.Fields(line); strings.HasPrefix(line, metric+"{") {
			value, err := strconv.ParseFloat(fields[len(fields)-1], 64)
			require.NoError(c.t, err)
			sum += value
		}
	}
	return sum
}
