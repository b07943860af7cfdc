package console

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/testissuer"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// patience limits every wait. No test relies on it being short.
const patience = time.Minute

const (
	rootToken   = "pst_the-token-of-root-in-this-test-0123456789"
	viewerToken = "pst_the-token-of-a-viewer-in-this-test-012345"
	prefix      = "/ops/penstock"
)

func TestMain(m *testing.M) {
	if os.Getenv(pluginv1.CookieKey) != "" {
		plugin.Serve(map[string]plugin.Connector{"bank": {Source: bank{}}})
		return
	}
	m.Run()
}

// bank is a source without records, which reports a gap until an operator skips it.
type bank struct{}

func (bank) Describe(*plugin.Instance) (*plugin.Description, error) {
	return &plugin.Description{}, nil
}
func (bank) Check(context.Context, *plugin.Instance) []*plugin.Finding { return nil }
func (bank) Ack(context.Context, *plugin.AckRequest) error             { return nil }
func (bank) Cleanup(context.Context, *plugin.Instance) error           { return nil }
func (bank) Close() error                                              { return nil }

func (b bank) Open(_ context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	var config struct{ Gap bool }
	if err := req.Instance.DecodeConfig(&config); err != nil {
		return nil, err
	}
	if config.Gap && !req.SkipGap && len(req.Checkpoint) == 0 {
		return nil, plugin.Gap(errors.New("the records 100 to 180 are deleted"))
	}
	return b, nil
}

func (bank) Read(context.Context, *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	time.Sleep(500 * time.Millisecond) // as a real source waits for records
	return &plugin.SourceBatch{Checkpoint: []byte("181")}, nil
}

// cluster is three real nodes with tokens and an issuer.
type cluster struct {
	t         testing.TB
	dir       string
	nodes     []launch.Node
	processes map[string]*launch.Process
	issuer    *testissuer.Issuer
	proxy     string // the address that startProxy listens on
	api       *client.Client
}

func startCluster(t testing.TB) *cluster {
	c := &cluster{t: t, dir: t.TempDir(), processes: map[string]*launch.Process{}, issuer: testissuer.Start(t), proxy: launch.FreeAddr(t)}
	tokens := c.write("tokens.yaml", fmt.Sprintf(`tokens:
  - {name: ada, hash: "sha256:%x", allow: [admin, operator, "producer:*", "consumer:*"]}
  - {name: vera, hash: "sha256:%x", allow: [viewer]}
oidc:
  - {match: {groups: on-call}, allow: [operator]}
`, sha256.Sum256([]byte(rootToken)), sha256.Sum256([]byte(viewerToken))))
	for _, timer := range []string{"HEARTBEAT", "ELECTION", "LEASE"} { // a busy browser must not cause an election
		t.Setenv("PENSTOCK_CLUSTER_"+timer, "2s")
	}
	self, err := os.Executable()
	require.NoError(t, err)
	more := fmt.Sprintf(`wal: {segment_bytes: 4MiB}
dead_letter: {scan: 1h} # a scheduled replay would change the counts
plugins: {executables: ["bank=%s"]}
auth: {tokens: "${file:%s}", issuer: %q, issuer_ca: %q, audience: %s, name_claim: email}
console: {url: "http://%s%s/console", client_secret: "${file:%s}"}
`, self, tokens, c.issuer.URL, c.issuer.CAFile, testissuer.Audience, c.proxy, prefix, c.write("secret", c.issuer.ClientSecret()))
	c.nodes, err = launch.LayOut(c.dir, "shop-eu", 3, func(string) string { return more })
	require.NoError(t, err)
	var addresses []string
	for _, n := range c.nodes {
		c.start(n)
		addresses = append(addresses, n.HTTP)
	}
	for _, address := range addresses {
		node := c.client(address)
		eventually(t, address+" is ready", func() error { return node.Ready(t.Context()) })
	}
	c.api = c.client(addresses...)
	return c
}

func (c *cluster) write(name, text string) (path string) {
	path = filepath.Join(c.dir, name)
	require.NoError(c.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (c *cluster) client(addresses ...string) *client.Client {
	api, err := client.New(client.Config{Addresses: addresses, Token: rootToken})
	require.NoError(c.t, err)
	c.t.Cleanup(api.Close)
	return api
}

func (c *cluster) start(n launch.Node) {
	binary, err := launch.Binary()
	require.NoError(c.t, err)
	p, err := n.Start(binary)
	require.NoError(c.t, err)
	c.processes[n.ID] = p
	c.t.Cleanup(func() {
		p.Kill()
		if log, _ := os.ReadFile(n.Log); c.t.Failed() {
			c.t.Logf("--- log of %s\n%s", n.ID, log[max(0, len(log)-1500):])
		}
	})
}

// startOutsider starts n4, which knows the seeds but is no member.
func (c *cluster) startOutsider() {
	first, base := c.nodes[0], filepath.Join(c.dir, "n4")
	config, err := os.ReadFile(first.Config)
	require.NoError(c.t, err)
	_, shared, _ := strings.Cut(string(config), "\n")
	own := fmt.Sprintf("node: {id: n4, data_dir: %q, http: %q, raft: %q, gossip: %q}\n", base, launch.FreeAddr(c.t), launch.FreeAddr(c.t), launch.FreeAddr(c.t))
	c.start(launch.Node{ID: "n4", Config: c.write("n4.yaml", own+shared), Log: base + ".log"})
}

// roles returns the leader and the followers among the first three nodes.
func (c *cluster) roles(t testing.TB) (leader launch.Node, followers []launch.Node) {
	eventually(t, "a leader", func() error {
		view, err := c.api.Cluster(t.Context())
		leader, followers = launch.Node{}, nil
		for _, n := range c.nodes {
			if n.ID == view.Leader {
				leader = n
			} else {
				followers = append(followers, n)
			}
		}
		if leader.ID == "" {
			return errors.Join(err, errors.New("none is known"))
		}
		return nil
	})
	return leader, followers
}

func consoleOf(n launch.Node) string { return "http://" + n.HTTP + "/console/" }

// startProxy starts nginx as docs/operate/console.md has it. Each request goes to the next node.
func (c *cluster) startProxy() (address string) {
	config := c.write("nginx.conf", fmt.Sprintf(`daemon off; master_process off; pid nginx.pid; events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  upstream penstock { server %s; server %s; server %s; }
  server {
    listen %s;
    location %s/ {
      proxy_pass http://penstock/;
      proxy_set_header Host $http_host;
      proxy_set_header X-Forwarded-Proto $scheme;
      proxy_buffering off;
      proxy_buffer_size 8k;
    }
  }
}`, c.nodes[0].HTTP, c.nodes[1].HTTP, c.nodes[2].HTTP, c.proxy, prefix))
	nginx := exec.Command(installed(c.t, "nginx/usr/sbin/nginx"), "-p", c.dir, "-c", config, "-e", "stderr")
	p, err := launch.Start(nginx, filepath.Join(c.dir, "nginx.log"))
	require.NoError(c.t, err)
	c.t.Cleanup(p.Kill)
	proxy := c.client(c.proxy)
	eventually(c.t, "nginx responds", func() error {
		if err := proxy.Alive(c.t.Context()); !client.NotFound(err) {
			return fmt.Errorf("want 404 outside the prefix, got %w", err)
		}
		return nil
	})
	return "http://" + c.proxy + prefix + "/"
}

// installed returns the path of a file that tools/servers/install.sh provides.
func installed(t testing.TB, name string) string {
	path, err := filepath.Abs(filepath.Join("../../bin/servers", name))
	require.NoError(t, err)
	require.FileExists(t, path, "run make console-deps")
	return path
}

func eventually(t testing.TB, what string, f func() error) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(50 * time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		require.True(t, time.Now().Before(deadline), "waited in vain for: %s\n%v", what, err)
	}
}
