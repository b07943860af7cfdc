package e2e

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// All nodes move at once, and two of them swap addresses. They find each other through the seeds, and each announces
// itself. They elect a leader, in the full form within 15 s, and never have two.
func TestAllNodesRestartUnderNewAddresses(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "moved", channelSpec("moved", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	sendByID(t, c, "moved", batch("before", 0, 50))
	waitDelivered(t, c, "moved")

	for _, p := range g.nodes {
		p.Kill()
	}

	n1, n2, n3 := g.nodes[0], g.nodes[1], g.nodes[2]
	n1.HTTP, n1.Raft, n1.Gossip = launch.FreeAddr(t), launch.FreeAddr(t), launch.FreeAddr(t)
	n2.Raft, n3.Raft = n3.Raft, n2.Raft
	n2.Gossip, n3.Gossip = n3.Gossip, n2.Gossip
	n2.HTTP, n3.HTTP = n3.HTTP, n2.HTTP

	// One seed is enough, because n1 tells the other nodes about each other.
	for _, p := range g.nodes {
		p.WriteConfig([]string{n1.Gossip})
	}

	began := time.Now()
	for _, p := range g.nodes {
		p.Start()
	}

	seen := map[uint64]string{}
	wait.For(t, "a leader", func() error {
		oneLeader(t, seen, g.nodes)
		_, err := n2.Client().Send(context.Background(), "moved", batch("after", 0, 10), batchType, client.SendOptions{})
		return err
	})
	t.Logf("a write is acknowledged %s after the start", time.Since(began).Round(time.Millisecond))
	if systems.Full() {
		require.Less(t, time.Since(began), 15*time.Second)
	}

	for until := time.Now().Add(3 * time.Second); time.Now().Before(until); time.Sleep(50 * time.Millisecond) {
		oneLeader(t, seen, g.nodes)
	}

	for _, p := range g.nodes {
		p.WaitReady()
	}
	waitDelivered(t, g.client(), "moved")
	require.Len(t, checkStored(t, g, "moved", nil), 60, "events acknowledged before and after are stored")
	for _, m := range clusterOf(t, n2).Members {
		require.Equal(t, g.byID(m.ID).Raft, m.Raft, m.ID)
	}
}

// Two of three disks are lost. recover first prints its plan, then applies it. The node leads alone with all its data,
// and two new nodes join. An old node's disk turns up again, and is rejected.
func TestRecoverBringsBackOneNodeWithAllItHad(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	hook := startReceiver(t)
	hook.respondWith(503)
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "kept", channelSpec("kept", "", fileEmitter("files", "out", ""),
		webhookEmitter("hook", hook.url(), `"retry":{"ttl":"30m","backoff":{"min":"200ms","max":"1s"}}`)), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "kept", g.addresses(), 2, 5)
	w.waitAcks(300)
	acked := w.halt()
	waitApplied(t, g)
	before := tailAll(t, g.nodes[0], "kept")
	id := clusterOf(t, g.nodes[0]).ClusterID
	survivor, found, lost := g.nodes[0], g.nodes[1], g.nodes[2]

	_, stderr := runPenstock(t, 12, "", "cluster", "recover", "--config", survivor.Config)
	require.Contains(t, stderr, "in use", "it runs")
	for _, p := range g.nodes {
		p.Kill()
	}
	require.NoError(t, os.RemoveAll(lost.DataDir))
	survivor.WriteConfig([]string{survivor.Gossip})

	stdout, stderr := runPenstock(t, 1, "", "cluster", "recover", "--config", survivor.Config)
	require.Contains(t, stdout, "lost for good")
	require.Contains(t, stdout, "n1, n2, n3 -> n1 alone")
	require.Contains(t, stderr, "nothing was changed; run again with --yes")
	stdout, _ = runPenstock(t, 0, "", "cluster", "recover", "--config", survivor.Config, "--yes", "--reason", "two disks burnt")
	require.Contains(t, stdout, "the cluster is now")
	reports, err := filepath.Glob(filepath.Join(survivor.DataDir, "recovered-*.json"))
	require.NoError(t, err)
	require.Len(t, reports, 1)

	g.leave(found)
	g.leave(lost)
	survivor.Start()
	survivor.WaitReady()
	survivor.resumeCluster()
	require.Equal(t, []string{"n1"}, survivor.voters())
	require.NotEqual(t, id, clusterOf(t, survivor).ClusterID)
	require.Equal(t, before, tailAll(t, survivor, "kept"), "the node keeps all its events at the same positions")
	record := audited(t, survivor.Client(), "cluster.recover")
	require.Equal(t, "two disks burnt", record[0].Reason)

	for _, name := range []string{"n4", "n5"} {
		p := g.layout(name)
		p.WriteConfig([]string{survivor.Gossip})
		g.nodes = append(g.nodes, p)
		p.Start()
		survivor.cli("join", name, "--voter")
		p.WaitReady()
	}
	hook.respondWith(200)
	sendByID(t, g.client(), "kept", batch("later", 0, 20))
	waitDelivered(t, g.client(), "kept")
	checkStored(t, g, "kept", acked)

	found.WriteConfig([]string{survivor.Gossip, found.Gossip})
	found.Start()
	require.Equal(t, exitForeign, found.WaitExit(), "a disk from before the recovery")
	require.Contains(t, testcluster.Tail(found.Log, 3000), "was recovered as")
}

// A second live node with a taken id is rejected, and exits with a clear error. The first keeps running. A killed or
// stopped node that returns at a new address is accepted at once.
func TestTwoNodesCannotShareOneID(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	victim := g.follower()

	for i, end := range []func(){func() { require.Equal(t, 0, victim.Terminate()) }, victim.Kill} {
		end()
		victim.HTTP, victim.Raft, victim.Gossip = launch.FreeAddr(t), launch.FreeAddr(t), launch.FreeAddr(t)
		victim.WriteConfig(append([]string{victim.Gossip}, g.cluster.Seeds...))
		began := time.Now()
		victim.Start()
		victim.WaitReady()
		t.Logf("ending %d: ready at a new address after %s", i, time.Since(began).Round(time.Millisecond))
	}

	twin := g.layout(victim.ID)
	twin.DataDir, twin.DeadLetterDir, twin.Config, twin.Log = twin.DataDir+"-twin", twin.DeadLetterDir+"-twin", twin.Config+"-twin.yaml", twin.Log+"-twin"
	twin.WriteConfig(append([]string{twin.Gossip}, g.cluster.Seeds...))

	twin.Start()
	require.Equal(t, exitForeign, twin.WaitExit())
	require.Contains(t, testcluster.Tail(twin.Log, 3000), "under a new id")

	for _, p := range g.nodes {
		p.WaitReady()
	}
}

// Running nodes switch keys through their key file and SIGHUP. A node with the new key joins. A node with the old key
// is rejected with the reason.
func TestGossipKeysAreRotatedBySignal(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, second := filepath.Join(dir, "first"), filepath.Join(dir, "second")
	put := func(path string, key byte) {
		require.NoError(t, os.WriteFile(path, []byte(base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{key}, 32))+"\n"), 0o600))
	}

	put(first, 1)
	put(second, 1)
	g := startGroup(t, options{Env: []string{"PENSTOCK_CLUSTER_GOSSIP_KEYS=${file:" + first + "},${file:" + second + "}"}})

	steps := 0
	everywhere := func(a, b byte) {
		t.Helper()
		put(first, a)
		put(second, b)
		steps++
		for _, p := range g.nodes {
			p.Signal(syscall.SIGHUP)
			wait.For(t, p.ID+" took the keys over", func() error {
				if n := strings.Count(testcluster.Tail(p.Log, 1<<20), "configuration reloaded"); n < steps {
					return fmt.Errorf("%d times", n)
				}
				return nil
			})
		}
	}

	// Add key 2, move it to the front, and then drop key 1.
	everywhere(1, 2)
	everywhere(2, 1)
	everywhere(2, 2)

	p := g.join("n4")
	wait.For(t, "n4 is alive to the others", func() error {
		for _, m := range clusterOf(t, g.nodes[0]).Members {
			if m.ID == p.ID && m.Health != "alive" {
				return fmt.Errorf("%+v", m)
			}
		}
		return nil
	})

	put(first, 1)
	put(second, 1)
	old := g.add("n5")
	g.leave(old)
	old.Start()
	wait.For(t, "the node logs why it is rejected", func() error {
		if log := testcluster.Tail(old.Log, 1<<16); !strings.Contains(log, "gossip key") {
			return errors.New(log)
		}
		return nil
	})
}
