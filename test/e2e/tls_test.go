package e2e

import (
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/certs"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
)

// newPKI creates a CA with certificates for three nodes and one client, as a user would.
func newPKI(t *testing.T) certs.Directory {
	dir := t.TempDir()
	runPenstock(t, 0, "", "tls", "init", "--dir", dir, "--cluster", "e2e", "n1", "n2", "n3")
	runPenstock(t, 0, "", "tls", "issue", "client", "ada", "--dir", dir)
	return certs.Directory(dir)
}

func tlsSection(dir certs.Directory, mode string) string {
	return fmt.Sprintf("tls: {cert: %q, key: %q, ca: %q, http: %[4]s, raft: %[4]s, gossip: %[4]s}\n",
		dir.Cert("{id}"), dir.Key("{id}"), dir.Cert("ca"), mode)
}

func trusting(t *testing.T, caFile string) *tls.Config {
	cfg, err := certs.ClientConfig(caFile, "", "")
	require.NoError(t, err)
	return cfg
}

// concatFiles replaces a file atomically with the content of others.
func concatFiles(t *testing.T, to string, from ...string) {
	var all []byte
	for _, path := range from {
		b, err := os.ReadFile(path)
		require.NoError(t, err)
		all = append(all, b...)
	}
	require.NoError(t, os.WriteFile(to+".new", all, 0o600))
	require.NoError(t, os.Rename(to+".new", to))
}

// untilLogged makes a change and waits until each node has logged one more line with the text.
func untilLogged(g *group, text string, change func()) {
	g.t.Helper()
	count := func(p *process) int { return strings.Count(testcluster.Tail(p.Log, 1<<30), text) }
	before := map[*process]int{}
	for _, p := range g.nodes {
		before[p] = count(p)
	}
	change()
	for _, p := range g.nodes {
		require.Eventually(g.t, func() bool { return count(p) > before[p] }, time.Minute, 50*time.Millisecond, "%s: %s", p.ID, text)
	}
}

// tlsLoad sends events through each node without a pause. Its clients can be replaced while it runs.
type tlsLoad struct {
	g       *group
	clients [3]atomic.Pointer[client.Client]
	batches [3]atomic.Int64 // acknowledged, of 10 events each
	halt    func()
}

// startTLSLoad fails the test at the first error, unless mayDuplicate allows the request to be sent again.
func startTLSLoad(g *group, mayDuplicate func(error) bool) *tlsLoad {
	_, err := g.client().PutChannel(g.t.Context(), "orders",
		[]byte(`{"name":"orders","semantics":"at-least-once","order":"none"}`), client.PutOptions{})
	require.NoError(g.t, err)
	waitApplied(g.t, g)
	var stopped atomic.Bool
	var wg sync.WaitGroup
	l := &tlsLoad{g: g, halt: func() { stopped.Store(true); wg.Wait() }}
	g.t.Cleanup(l.halt)
	for i, p := range g.nodes {
		l.clients[i].Store(p.Client())
		wg.Go(func() {
			for !stopped.Load() {
				body := batch(p.ID, 10*int(l.batches[i].Load()), 10)
				switch _, err := l.clients[i].Load().Send(g.t.Context(), "orders", body, batchType, client.SendOptions{}); {
				case err == nil:
					l.batches[i].Add(1)
				case mayDuplicate(err):
					time.Sleep(20 * time.Millisecond)
				default:
					g.t.Errorf("a request to %s failed: %v", p.ID, err)
					return
				}
			}
		})
	}
	l.progress()
	return l
}

// progress switches to the group's current token and TLS settings, and waits for acknowledgements from every node.
func (l *tlsLoad) progress() {
	l.g.t.Helper()
	for i, p := range l.g.nodes {
		l.clients[i].Store(p.Client())
		want := l.batches[i].Load() + 5
		require.Eventually(l.g.t, func() bool { return l.batches[i].Load() >= want }, time.Minute, 10*time.Millisecond, p.ID)
	}
}

// check stops the load, and finds every acknowledged event on every node.
func (l *tlsLoad) check() {
	l.progress()
	l.halt()
	acked := map[string]bool{}
	for i, p := range l.g.nodes {
		for n := range 10 * l.batches[i].Load() {
			acked[fmt.Sprintf("%s-%d", p.ID, n)] = true
		}
	}
	checkStored(l.g.t, l.g, "orders", acked)
	l.g.t.Logf("%d events acknowledged", len(acked))
}

func TestEverySecretRotatesUnderLoadWithoutAFailedRequestOrAnElection(t *testing.T) {
	systems.Only(t)
	live, next, work := newPKI(t), newPKI(t), t.TempDir()
	bothCAs, first, second := filepath.Join(work, "both"), filepath.Join(work, "first"), filepath.Join(work, "second")
	oldKey, newKey := live.Key("gossip"), next.Key("gossip")
	concatFiles(t, bothCAs, live.Cert("ca"), next.Cert("ca"))
	concatFiles(t, first, oldKey)
	concatFiles(t, second, oldKey)
	tokens := newKeys(t, map[string][]string{"old": oneOfEach["root"], "new": oneOfEach["root"]})
	writeTokens := func(without ...string) {
		for _, id := range []string{"n1", "n2", "n3"} {
			tokens.write(id, without...)
		}
	}
	writeTokens("new")
	g := startGroup(t, options{
		Settings: tlsSection(live, "require") + tokens.configuration(),
		Token:    tokens.tokens["old"],
		TLS:      trusting(t, bothCAs),
		Env: []string{
			fmt.Sprintf("PENSTOCK_CLUSTER_GOSSIP_KEYS=${file:%s},${file:%s}", first, second),
			// With these timers a busy machine causes no election. The check of the logs finds a single lost heartbeat.
			"PENSTOCK_CLUSTER_HEARTBEAT=2s",
		},
	})
	load := startTLSLoad(g, func(error) bool { return false })
	leader := g.leader()
	before, err := leader.Client().Cluster(t.Context())
	require.NoError(t, err)
	logStart := len(testcluster.Tail(leader.Log, 1<<30))

	for _, change := range []func(){
		func() { runPenstock(t, 0, "", "tls", "issue", "node", "n1", "n2", "n3", "--dir", string(live)) },
		func() { concatFiles(t, live.Cert("ca"), bothCAs) },
		func() {
			for _, p := range g.nodes {
				concatFiles(t, live.Cert(p.ID), next.Cert(p.ID))
				concatFiles(t, live.Key(p.ID), next.Key(p.ID))
			}
		},
		func() { concatFiles(t, live.Cert("ca"), next.Cert("ca")) },
	} {
		untilLogged(g, "renewing connections", func() { untilLogged(g, "TLS files reloaded", change) })
		load.progress()
	}
	g.run(0, "", "health", "--ca", next.Cert("ca"), "--cert", next.Cert("ada"), "--key", next.Key("ada"))
	g.run(1, "", "health", "--ca", next.Cert("ca"), "--cert", live.Cert("ada"), "--key", live.Key("ada"))

	for _, ring := range [][2]string{{oldKey, newKey}, {newKey, oldKey}, {newKey, newKey}} {
		concatFiles(t, first, ring[0])
		concatFiles(t, second, ring[1])
		untilLogged(g, "needs_restart", func() { // a field of the line that follows a successful reload
			for _, p := range g.nodes {
				p.Signal(syscall.SIGHUP)
			}
		})
		load.progress()
	}
	graceOver := time.After(7 * time.Second) // by then, the nodes have closed all connections of the old CA and key

	awaitToken := func(name string, valid bool) {
		for _, p := range g.nodes {
			c := p.ClientAs(tokens.tokens[name])
			require.Eventually(t, func() bool { _, err := c.Cluster(t.Context()); return (err == nil) == valid },
				time.Minute, 100*time.Millisecond, "token %s on %s", name, p.ID)
		}
	}
	writeTokens()
	awaitToken("new", true)
	g.cluster.Token = tokens.tokens["new"]
	load.progress()
	writeTokens("old")
	awaitToken("old", false)

	<-graceOver
	load.check()
	after, err := leader.Client().Cluster(t.Context())
	require.NoError(t, err)
	require.Equal(t, before.Term, after.Term)
	require.NotRegexp(t, "failed to (heartbeat|appendEntries|pipeline)", testcluster.Tail(leader.Log, 1<<30)[logStart:])
}

func TestTwoRollingRestartsTurnAPlainClusterToTLSUnderLoad(t *testing.T) {
	systems.Only(t)
	pki := newPKI(t)
	g := startGroup(t, options{})
	load := startTLSLoad(g, client.Retryable)
	roll := func(mode string) {
		g.cluster.Settings = tlsSection(pki, mode)
		for _, p := range g.nodes {
			require.Zero(t, p.Terminate())
			p.WriteConfig(g.cluster.Seeds)
			p.Start()
			p.WaitReady()
			load.progress() // through every node, in each mix of modes
		}
	}
	roll("accept")
	g.cluster.TLS = trusting(t, pki.Cert("ca"))
	load.progress()
	roll("require")
	load.check()

	_, rejection := g.run(1, "", "cluster", "status")
	require.Contains(t, rejection, "This port requires TLS")
	g.run(0, "", "bench", "ingest", "--events", "100", "--ca", pki.Cert("ca"))

	// curl stands for clients with another TLS library. It offers HTTP/2.
	out, err := exec.Command("curl", "-sSi", "--noproxy", "*", "--max-time", "60", "--cacert", pki.Cert("ca"),
		"--cert", pki.Cert("ada"), "--key", pki.Key("ada"), "https://"+g.nodes[0].HTTP+"/metrics").CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, want := range []string{
		"HTTP/1.1 200", `penstock_tls_mode{mode="require",port="raft"} 1`, `penstock_tls_mode{mode="require",port="gossip"} 1`,
		`penstock_tls_expiry_timestamp_seconds{certificate="node"}`,
	} {
		require.Contains(t, string(out), want)
	}
	for _, addr := range []string{g.nodes[0].Raft, g.nodes[0].Gossip} {
		conn, err := tls.Dial("tcp", addr, g.cluster.TLS)
		require.NoError(t, err)
		_, err = conn.Read(make([]byte, 1))
		conn.Close()
		require.ErrorContains(t, err, "bad certificate", "the ports between nodes demand a certificate")
	}
}
