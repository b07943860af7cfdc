package queues

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/testcluster"
)

// cluster is three real nodes that want signatures. Their ports take both TLS and plain text.
type cluster struct {
	*testcluster.Cluster
	t      *testing.T
	tlsDir string
	sqs    []string // the address of each node's SQS port
	api    *client.Client
	http   *http.Client
}

// startCluster gives the nodes further variables.
func startCluster(t *testing.T, env ...string) *cluster {
	dir := t.TempDir()
	c := &cluster{
		t:      t,
		tlsDir: filepath.Join(dir, "tls"),
		http:   &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}},
	}

	tokens, err := sqsclient.WriteTokens(dir, nil)
	require.NoError(t, err)
	const settings = `auth: {tokens: %q}
tls: {cert: %[2]s/n1.pem, key: %[2]s/n1.key, http: accept, raft: off, gossip: off}
`
	c.Cluster = testcluster.New(t, testcluster.Options{
		Name:     "queues",
		Settings: fmt.Sprintf(settings, tokens, c.tlsDir),
		Drain:    "30s",
		Env:      env,
		Token:    sqsclient.Token,
	})
	run(t, nil, c.Binary, "tls", "init", "--dir", c.tlsDir, "--cluster", c.Name, "n1=127.0.0.1")

	for _, n := range c.Nodes {
		address := launch.FreeAddr(t)
		c.sqs = append(c.sqs, address)
		n.Env = []string{"PENSTOCK_NODE_SQS=" + address}
	}
	c.StartAll()
	c.api = c.Client()
	return c
}

// env points a client at a node, over TLS.
func (c *cluster) env(node int) []string {
	ca := filepath.Join(c.tlsDir, "ca.pem")
	return []string{
		"AWS_ENDPOINT_URL=https://" + c.sqs[node], "AWS_CA_BUNDLE=" + ca, "NODE_EXTRA_CA_CERTS=" + ca, "AWS_EC2_METADATA_DISABLED=true",
		"AWS_ACCESS_KEY_ID=" + sqsclient.AllRoles, "AWS_SECRET_ACCESS_KEY=" + sqsclient.Secret, "AWS_DEFAULT_REGION=us-east-2", "AWS_REGION=us-east-2",
	}
}

// at returns a client of the queue q.
func (c *cluster) at(node int) sqsclient.Client {
	return sqsclient.Client{HTTP: c.http, URL: "http://" + c.sqs[node%len(c.sqs)], Queue: "q"}
}

func (c *cluster) ledger(channel string) (row apitype.LedgerRow) {
	require.NoError(c.t, client.Retry{For: time.Minute}.Do(c.t.Context(), func() error {
		l, err := c.api.Ledger(c.t.Context(), channel)
		if err == nil {
			row = l.Emitters[0]
		}
		return err
	}))
	require.True(c.t, row.Balanced)
	return row
}

func run(t *testing.T, env []string, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute) // OpenTofu waits for minutes after it deletes a queue
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), env...)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}
