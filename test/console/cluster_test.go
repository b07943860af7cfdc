package console

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/testissuer"
	"penstock/internal/testkit/wait"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// patience limits every wait. No test relies on it being short.
const patience = wait.Limit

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
	*testcluster.Cluster
	t      testing.TB
	dir    string // holds the files that write creates
	issuer *testissuer.Issuer
	proxy  string // the address that startProxy listens on
	api    *client.Client
}

func startCluster(t testing.TB) *cluster {
	c := newCluster(t)
	c.issuer = testissuer.Start(t)
	c.start(provider{c.issuer.URL, c.issuer.CAFile, c.issuer.ClientSecret()})
	return c
}

func newCluster(t testing.TB) *cluster {
	return &cluster{t: t, dir: t.TempDir(), proxy: launch.FreeAddr(t)}
}

// provider is what the nodes need to know of an identity provider.
type provider struct{ url, caFile, secret string }

// consoleURL is the console's address behind the proxy.
func (c *cluster) consoleURL() string { return "http://" + c.proxy + prefix + "/console" }

func (c *cluster) start(p provider) {
	t := c.t
	tokens := c.write("tokens.yaml", fmt.Sprintf(`tokens:
  - {name: ada, hash: "sha256:%x", allow: [admin, operator, "producer:*", "consumer:*"]}
  - {name: vera, hash: "sha256:%x", allow: [viewer]}
oidc:
  - {match: {groups: on-call}, allow: [operator]}
  - {match: {groups: platform}, allow: [admin]}
`, sha256.Sum256([]byte(rootToken)), sha256.Sum256([]byte(viewerToken))))
	t.Setenv("PENSTOCK_CLUSTER_HEARTBEAT", "2s") // a busy browser must not cause an election
	self, err := os.Executable()
	require.NoError(t, err)
	settings := fmt.Sprintf(`plugins: {executables: ["bank=%s"]}
auth: {tokens: "${file:%s}", issuer: %q, issuer_ca: %q, audience: %s, name_claim: email}
console: {url: %q, client_secret: "${file:%s}"}
`, self, tokens, p.url, p.caFile, testissuer.Audience, c.consoleURL(), c.write("secret", p.secret))

	c.Cluster = testcluster.Start(t, testcluster.Options{
		Name:     "shop-eu",
		Settings: settings,
		Env:      []string{"PENSTOCK_DEAD_LETTER_SCAN=1h"}, // A scheduled replay would change the counts.
		Token:    rootToken,
	})
	c.api = c.Client()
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

// startOutsider starts n4, which knows the seeds but is no member.
func (c *cluster) startOutsider() {
	n := c.NewNode("n4")
	n.WriteConfig(c.Seeds)
	n.Start()
}

// roles returns the leader and the followers among the first three nodes.
func (c *cluster) roles(t testing.TB) (leader *testcluster.Node, followers []*testcluster.Node) {
	members := c.Nodes[:3]
	leader = testcluster.Leader(t, members)
	for _, n := range members {
		if n != leader {
			followers = append(followers, n)
		}
	}
	return leader, followers
}

func consoleOf(n *testcluster.Node) string { return "http://" + n.HTTP + "/console/" }

// startProxy starts nginx as docs/operate/console.md has it. Each request goes to the next node.
func (c *cluster) startProxy() (address string) {
	startNginx(c.t, c.dir, fmt.Sprintf(`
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
  }`, c.Nodes[0].HTTP, c.Nodes[1].HTTP, c.Nodes[2].HTTP, c.proxy, prefix))

	proxy := c.client(c.proxy)
	wait.For(c.t, "nginx responds", func() error {
		if err := proxy.Alive(c.t.Context()); !client.NotFound(err) {
			return fmt.Errorf("want 404 outside the prefix, got %w", err)
		}
		return nil
	})
	return "http://" + c.proxy + prefix + "/"
}

// startNginx runs nginx in dir until the test ends, with the given directives in its http section.
func startNginx(t testing.TB, dir, directives string) {
	const frame = `daemon off; master_process off; pid nginx.pid; events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
%s
}`
	config := filepath.Join(dir, "nginx.conf")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, frame, directives), 0o600))

	nginx := exec.Command(installed(t, "nginx/usr/sbin/nginx"), "-p", dir, "-c", config, "-e", "stderr")
	p, err := launch.Start(nginx, filepath.Join(dir, "nginx.log"))
	require.NoError(t, err)
	t.Cleanup(p.Kill)
}

// installed returns the path of a file that tools/servers/install.sh provides.
func installed(t testing.TB, name string) string {
	path, err := filepath.Abs(filepath.Join("../../bin/servers", name))
	require.NoError(t, err)
	require.FileExists(t, path, "run make console-deps")
	return path
}
