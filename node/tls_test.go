package node

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/certs"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

func TestANodeNamesItsOwnExpiredCertificate(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		write := func(name string, content []byte) string {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
			return filepath.Join(dir, name)
		}
		gossipKey, err := launch.WriteGossipKey(dir)
		require.NoError(t, err)
		ca, err := certs.NewAuthority(single(t).Cluster.Name, time.Now().Add(365*24*time.Hour))
		require.NoError(t, err)
		caFile := write("ca.pem", ca.Cert)
		expiry := time.Now().Add(30 * time.Second)
		seeds := []string{bubble.FreeAddr(t), bubble.FreeAddr(t), bubble.FreeAddr(t)}
		var nodes []*running
		for i, seed := range seeds {
			cfg := single(t)
			cfg.Node.ID, cfg.Node.Gossip, cfg.WAL.Storage = fmt.Sprint("n", i+1), seed, config.StorageClustered
			cfg.Cluster.Seeds, cfg.Cluster.GossipKeys = seeds, []string{"${file:" + gossipKey + "}"}
			pair, err := ca.Issue(certs.Node, cfg.Node.ID, []string{"127.0.0.1"}, expiry)
			require.NoError(t, err)
			cfg.TLS = config.TLS{
				Cert: write(cfg.Node.ID+".pem", pair.Cert),
				Key:  write(cfg.Node.ID+".key", pair.Key),
				CA:   caFile,
				HTTP: certs.Off,
			}
			nodes = append(nodes, runNode(t, cfg))
		}
		for _, n := range nodes {
			n.awaitReady()
		}

		time.Sleep(time.Until(expiry) + 15*time.Second)
		for _, n := range nodes {
			status, text := n.request("GET", "/readyz", "", nil)
			require.Equal(t, http.StatusServiceUnavailable, status)
			require.Contains(t, text, "its node certificate expired at 2000-01-01T00:00:30Z")
		}
		time.Sleep(30 * time.Second)
		_, overview := nodes[0].request("GET", "/v1/status", "", nil)
		require.Contains(t, overview, "The node certificate of n1 expired")
		require.Contains(t, overview, "The last certificate that it presented expired at 2000-01-01T00:00:30Z")
		require.NotContains(t, overview, "expires in")

		for _, n := range nodes {
			n.stop()
			_ = n.wait() // it has no majority
			require.Equal(t, 1, strings.Count(n.log.String(), "a certificate of this node has expired"))
		}
	})
}
