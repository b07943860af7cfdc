package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// The leader gets SIGKILL under load. Every acknowledged event is stored once, and all nodes have the same events and
// state. The ledger balances. Package cluster tests the duration of a failover in virtual time.
func TestLeaderKilledFiveTimes(t *testing.T) {
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "load", channelSpec("load", "", fileEmitter("files", "out", `"batch":{"events":100,"bytes":"1MiB","linger":"100ms"}`)), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 4, 5)
	w.waitAcks(200)

	var took []time.Duration
	for range 5 {
		leader := g.leader()
		leader.Kill()
		killed := time.Now()

		wait.For(t, "an ack by a new leader", func() error {
			if w.lastAck.Load() > killed.UnixNano()+int64(20*time.Millisecond) {
				return nil
			}
			return context.DeadlineExceeded
		})
		took = append(took, time.Unix(0, w.lastAck.Load()).Sub(killed).Round(time.Millisecond))

		leader.Start()
		restarted := time.Now()
		leader.WaitReady()
		t.Logf("killed leader %s ready again after %s", leader.ID, time.Since(restarted).Round(time.Millisecond))
		w.waitAcks(100)
	}
	t.Logf("from kill to next ack: %v (median %v)", took, median(took))

	acked := w.halt()
	halted := time.Now()
	waitDelivered(t, c, "load")
	t.Logf("all delivered %s after the last event", time.Since(halted).Round(time.Millisecond))

	stored := checkStored(t, g, "load", acked)
	ids := deliveredFiles(t, g, "out")
	require.Len(t, ids, len(stored), "each stored event is in exactly one file by name")
	t.Logf("%d acknowledged, %d stored, %d unknown outcomes retried", len(acked), len(stored), w.unknown.Load())
}

func median(d []time.Duration) time.Duration {
	s := slices.Clone(d)
	slices.Sort(s)
	return s[len(s)/2]
}

// All three nodes get SIGKILL under load and restart. They must keep every acknowledged event and agree on the state.
func TestAllKilledAtOnce(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "load", channelSpec("load", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 4, 5)

	for range 2 {
		w.waitAcks(300)
		for _, p := range g.nodes {
			p.Signal(syscall.SIGKILL)
		}
		for _, p := range g.nodes {
			p.WaitExit()
		}
		for _, p := range g.nodes {
			p.Start()
		}
		for _, p := range g.nodes {
			p.WaitReady()
		}
	}

	w.waitAcks(100)
	acked := w.halt()
	waitDelivered(t, c, "load")
	stored := checkStored(t, g, "load", acked)
	require.Len(t, deliveredFiles(t, g, "out"), len(stored))
}

// Each request gets a response, and none gets a 2xx.
func TestWithoutQuorumNothingIsAcknowledged(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	_, err := g.client().PutChannel(context.Background(), "quiet", channelSpec("quiet", ""), client.PutOptions{})
	require.NoError(t, err)

	survivor := g.leader()
	for _, p := range g.nodes {
		if p != survivor {
			p.Kill()
		}
	}

	for i := range 5 {
		status, response := survivor.post("/v1/channels/quiet/events?timeout=2s", batchType, batch("none", i, 1))
		require.Contains(t, []int{503, 504}, status, "no quorum, no 2xx: %s", response)
	}
	require.Error(t, survivor.Client().Ready(context.Background()), "not ready without a quorum")
}

// Two of three disks wiped and all restarted must never form a fresh cluster.
func TestWipedMajorityIsRejected(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "kept", channelSpec("kept", ""), client.PutOptions{})
	require.NoError(t, err)
	_, err = c.Send(context.Background(), "kept", batch("kept", 0, 10), batchType, client.SendOptions{})
	require.NoError(t, err)
	before, err := g.nodes[0].Client().Cluster(context.Background())
	require.NoError(t, err)

	for _, p := range g.nodes {
		p.Kill()
	}
	for _, p := range g.nodes[1:] {
		require.NoError(t, os.RemoveAll(p.DataDir))
	}

	for _, p := range g.nodes {
		p.Start()
	}

	for _, p := range g.nodes[1:] {
		require.Equal(t, exitForeign, p.WaitExit(), "a wiped node is rejected: %s", testcluster.Tail(p.Log, 2000))
		require.Contains(t, testcluster.Tail(p.Log, 4000), "wiped")
	}

	require.Error(t, g.nodes[0].Client().Ready(context.Background()))
	after, err := g.nodes[0].Client().Cluster(context.Background())
	require.NoError(t, err)
	require.Equal(t, before.ClusterID, after.ClusterID)
	require.Empty(t, after.Leader)
}

// A source killed in the middle of a file resumes at its committed offset, without a gap or a duplicate.
func TestKilledSourceResumes(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "lines", channelSpec("lines", ""), client.PutOptions{})
	require.NoError(t, err)

	const lines = 60_000
	file, want := ndjsonFile(t, lines)
	args := []string{"--addr", strings.Join(g.addresses(), ","), "send", "lines", "--source", "orders.ndjson", "--partition", "0", file}

	interrupted := 0
	for range 4 {
		cmd := command(args...)
		require.NoError(t, cmd.Start())
		wait.For(t, "some lines committed", func() error {
			return atLeastAccepted(c, "lines", uint64((interrupted+1)*5000))
		})
		if cmd.Process.Kill() == nil {
			interrupted++
		}
		_ = cmd.Wait()
	}
	require.Equal(t, 4, interrupted)

	last := command(args...)
	_ = last.Run()
	require.Contains(t, []int{0, exitNothingSent}, last.ProcessState.ExitCode(), "the killed runs may have already sent everything")
	runPenstock(t, exitNothingSent, "", args...)

	got := tailAll(t, g.nodes[0], "lines")
	require.Len(t, got, lines)
	for i, s := range got {
		require.Contains(t, s.raw, want(i), "line %d", i)
	}
	l, err := c.Ledger(context.Background(), "lines")
	require.NoError(t, err)
	require.EqualValues(t, lines, l.Accepted)
}

// wal.storage disk takes events, survives, and delivers all.
func TestClusterOfOneSurvivesSIGKILL(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "one", channelSpec("one", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "one", g.addresses(), 2, 5)

	for range 3 {
		w.waitAcks(100)
		g.nodes[0].Kill()
		g.nodes[0].Start()
		g.nodes[0].WaitReady()
	}

	acked := w.halt()
	waitDelivered(t, c, "one")
	stored := checkStored(t, g, "one", acked)
	require.Len(t, deliveredFiles(t, g, "out"), len(stored))
}

// A drain that cannot commit its outcomes reports that, and loses nothing.
func TestFailedDrainExits14AndTheNextStartReplays(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Drain: "3s"})
	c := g.client()
	hook := startReceiver(t)
	release := hook.hold()
	defer release()
	_, err := c.PutChannel(context.Background(), "drained", channelSpec("drained", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, c, "drained")

	w := startWriters(t, "drained", g.addresses(), 4, 5)
	w.waitAcks(200)

	l, err := c.Ledger(context.Background(), "drained")
	require.NoError(t, err)
	owner := g.byID(l.Emitters[0].Owner)
	require.NotNil(t, owner)
	wait.For(t, "an attempt under way", func() error {
		if hook.count() == 0 {
			return errors.New("none")
		}
		return nil
	})

	// The quorum is lost during attempts that then succeed. So the owner has outcomes that it cannot commit.
	for _, p := range g.nodes {
		if p != owner {
			p.Signal(syscall.SIGSTOP)
		}
	}
	release()
	time.Sleep(100 * time.Millisecond) // the responses arrive; the owner's lease still runs

	require.Equal(t, exitDrainFailed, owner.Terminate(), "%s", testcluster.Tail(owner.Log, 3000))
	require.NoFileExists(t, owner.DataDir+"/clean-stop")

	for _, p := range g.nodes {
		if p != owner {
			p.Signal(syscall.SIGCONT)
		}
	}
	owner.Start()
	owner.WaitReady()
	require.Contains(t, testcluster.Tail(owner.Log, 20000), `"unclean":true`)

	w.waitAcks(50)
	acked := w.halt()
	waitDelivered(t, c, "drained")
	checkStored(t, g, "drained", acked)
}

// SIGTERM drains, hands over leadership, exits 0, and the next start counts as clean.
func TestCleanStopLeavesItsMarker(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "clean", channelSpec("clean", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "clean", g.addresses(), 2, 5)
	w.waitAcks(100)

	leader := g.leader()
	require.Equal(t, 0, leader.Terminate(), "%s", testcluster.Tail(leader.Log, 3000))
	require.FileExists(t, leader.DataDir+"/clean-stop")
	w.waitAcks(50)

	leader.Start()
	leader.WaitReady()
	require.Contains(t, testcluster.Tail(leader.Log, 20000), `"unclean":false`)
	require.NoFileExists(t, leader.DataDir+"/clean-stop")

	acked := w.halt()
	waitDelivered(t, c, "clean")
	checkStored(t, g, "clean", acked)
}

// The owner gets SIGKILL under full load with large batches. After its restart the state machine applies the committed
// entries again. If the owner sent from that partial state, it would overwrite files with fewer events under the same
// id. Every acknowledged event must be in the files, and existing files must keep their bytes.
func TestKilledOwnerNeverShortensAFile(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "files", channelSpec("files", "", fileEmitter("files", "out", `"start":"earliest","batch":{"events":1000,"linger":"200ms"}`)), client.PutOptions{})
	require.NoError(t, err)

	// With small requests, a batch of a thousand events spans hundreds of entries.
	w := startWriters(t, "files", g.addresses(), 8, 5)

	before := map[string]int64{}
	for range scale(t, 10, 4) {
		w.waitAcks(12_000)
		g.nodes[0].Kill()
		for name, size := range fileSizes(t, g.nodes[0], "out") {
			if old, ok := before[name]; ok {
				require.Equal(t, old, size, "%s keeps its bytes", name)
			}
			before[name] = size
		}
		g.nodes[0].Start()
		g.nodes[0].WaitReady()
	}

	acked := w.halt()
	waitDelivered(t, c, "files")

	after := fileSizes(t, g.nodes[0], "out")
	for name, size := range before {
		require.Equal(t, size, after[name], "%s keeps its bytes", name)
	}

	ids := deliveredFiles(t, g, "out")
	missing := 0
	for id := range acked {
		if ids[id] == 0 {
			missing++
		}
	}
	require.Zero(t, missing, "of %d acknowledged and delivered events are in no file", len(acked))
	t.Logf("%d acknowledged, %d files", len(acked), len(after))
}

func fileSizes(t *testing.T, p *process, dir string) map[string]int64 {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(p.DataDir, dir, "*.ndjson"))
	require.NoError(t, err)
	sizes := map[string]int64{}
	for _, path := range paths {
		info, err := os.Stat(path)
		require.NoError(t, err)
		sizes[filepath.Base(path)] = info.Size()
	}
	return sizes
}
