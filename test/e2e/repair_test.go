package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
	"penstock/internal/vfs"
	"penstock/wal"
)

// Under load, the test kills a node, flips one bit in one of its files, and restarts it. It covers the sealed and
// active segments of a follower and the leader, a snapshot, the checkpoint and the stable store. A damaged stable store
// ends the node with exit code 10. The node repairs all other damage itself. No acknowledged event is lost, and all
// logs are intact at the end.
func TestFlippedBitsAreRepairedOrRejected(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{SegmentBytes: "1MiB", TrailingEntries: 16, Env: []string{"PENSTOCK_WAL_SCRUB=1s"}})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "load", channelSpec("load", "", fileEmitter("files", "out", `"batch":{"events":100,"bytes":"1MiB","linger":"100ms"}`)), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 4, 5)
	sealedUnderLoad(t, g, w)

	for round := range scale(t, 10, 1) {
		for _, leads := range []bool{false, true} {
			for what, pick := range map[string]func(*testing.T, *process, int) (string, int64){"sealed segment": sealedBit, "active segment": activeBit} {
				victim := g.follower()
				if leads {
					victim = g.leader()
				}
				name := fmt.Sprintf("%s of %s (leader: %v)", what, victim.ID, leads)
				before := lastIndexOf(t, victim)
				victim.Kill()
				path, at := pick(t, victim, round)
				flipBit(t, path, at)
				reports := func() int { return strings.Count(testcluster.Tail(victim.Log, 1<<30), "log is damaged") }
				earlier := reports()
				began := time.Now()
				victim.Start()
				victim.WaitReady()
				require.GreaterOrEqual(t, lastIndexOf(t, victim), before, name)
				wait.For(t, name+" is noticed", func() error { // a start does not read a sealed segment
					if _, err := os.Stat(path); err == nil && reports() == earlier {
						return fmt.Errorf("%s is neither reported nor dropped", path)
					}
					return nil
				})
				t.Logf("%s, %s byte %d: ready after %s", name, filepath.Base(path), at, time.Since(began).Round(time.Millisecond))
				w.waitAcks(100)
			}
		}
		t.Run("snapshot", func(t *testing.T) { flipSnapshot(t, g, w) })
		t.Run("checkpoint", func(t *testing.T) { flipCheckpoint(t, g, w) })
		t.Run("stable store", func(t *testing.T) { flipStable(t, g, w) })
	}
	acked := w.halt()
	waitDelivered(t, c, "load")
	checkStored(t, g, "load", acked)
	t.Logf("%d acknowledged, none lost", len(acked))
	for _, p := range g.nodes {
		require.Equal(t, 0, p.Terminate(), "%s", testcluster.Tail(p.Log, 2000))
		runPenstock(t, 0, "", "wal", "verify", p.DataDir)
	}
}

// Bits flip in a sealed segment of a running follower and leader. When a read of the log finds them, the node fetches
// the entries from its peers without a restart. The scrub runs every second instead of daily.
func TestRottenSegmentIsRepairedWhileItRuns(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{SegmentBytes: "1MiB", TrailingEntries: 16, Env: []string{"PENSTOCK_WAL_SCRUB=1s"}})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "load", channelSpec("load", `"retention":{"keep":"1h"}`), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 4, 5)
	sealedUnderLoad(t, g, w)

	for _, victim := range []*process{g.follower(), g.leader()} {
		path, at := sealedBit(t, victim, 0)
		flipBit(t, path, at)

		wait.For(t, victim.ID+" repairs it", func() error {
			if !strings.Contains(testcluster.Tail(victim.Log, 1<<20), "log segment repaired") {
				return fmt.Errorf("nothing repaired yet")
			}
			return nil
		})
		w.waitAcks(100)
	}

	checkStored(t, g, "load", w.halt())
	for _, p := range g.nodes {
		require.Equal(t, 0, p.Terminate(), "%s", testcluster.Tail(p.Log, 2000))
		runPenstock(t, 0, "", "wal", "verify", p.DataDir)
	}
}

// No other copy exists. The node reports that with exit code 3 and truncates nothing. It starts once the bit is
// restored.
func TestDamagedClusterOfOneIsRejected(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "one", channelSpec("one", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "one", g.addresses(), 2, 5)
	w.waitAcks(200)
	acked := w.halt()

	p := g.nodes[0]
	p.Kill()
	path, at := activeBit(t, p, 0)
	flipBit(t, path, at)

	for range 2 {
		p.Start()
		require.Equal(t, exitDamage, p.WaitExit(), "%s", testcluster.Tail(p.Log, 2000))
		requireLogged(t, p, "a cluster of one has no other copy", "the reason")
	}

	flipBit(t, path, at)
	p.Start()
	p.WaitReady()
	checkStored(t, g, "one", acked)
}

// sealedUnderLoad waits until every node has sealed segments.
func sealedUnderLoad(t *testing.T, g *group, w *writers) {
	t.Helper()
	wait.For(t, "sealed segments on every node", func() error {
		for _, p := range g.nodes {
			if n := len(segments(t, p)); n < 3 {
				return fmt.Errorf("%s has %d segments, %d acks", p.ID, n, w.count())
			}
		}
		return nil
	})
}

// segments are the files of the log, oldest first.
func segments(t *testing.T, p *process) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(p.DataDir, "wal", "wal-*.seg"))
	require.NoError(t, err)
	slices.Sort(paths)
	return paths
}

// sealedBit is a byte in the middle of the newest sealed segment. activeBit is near the end of the active one's data.
// Either byte may be padding, so use flipEntry or flipEntryIn to be sure that an entry is lost.
func sealedBit(t *testing.T, p *process, round int) (path string, at int64) {
	t.Helper()
	paths := segments(t, p)
	require.Greater(t, len(paths), 1)
	path = paths[len(paths)-2]
	return path, writtenTo(t, path)/2 + int64(round*97)
}

func activeBit(t *testing.T, p *process, round int) (path string, at int64) {
	t.Helper()
	paths := segments(t, p)
	path = paths[len(paths)-1]
	end := writtenTo(t, path)
	if end <= 2*4096 && len(paths) > 1 { // just begun: the batch that it was begun for may be torn
		return sealedBit(t, p, round)
	}
	// This byte follows the header of the second-last block. That batch is acknowledged, and a crash cannot have torn
	// it.
	return path, max(4096+100, end-2*4096+100+int64(round%300))
}

// writtenTo is the end of the last block that is not zero. (These segments are not recycled yet.)
func writtenTo(t *testing.T, path string) int64 {
	t.Helper()
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	end := len(bytes.TrimRight(b, "\x00"))
	require.Positive(t, end, path)
	return int64((end + 4095) / 4096 * 4096)
}

func flipBit(t *testing.T, path string, at int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], at)
	require.NoError(t, err)
	b[0] ^= 0x10
	_, err = f.WriteAt(b[:], at)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
}

func lastIndexOf(t *testing.T, p *process) uint64 {
	t.Helper()
	s, err := p.Client().Cluster(context.Background())
	require.NoError(t, err)
	return s.LastIndex
}

func requireLogged(t *testing.T, p *process, what, msg string) {
	t.Helper()
	f, err := os.Open(p.Log)
	require.NoError(t, err)
	defer f.Close()
	b, err := io.ReadAll(f)
	require.NoError(t, err)
	require.Contains(t, string(b), what, msg)
}

func flipSnapshot(t *testing.T, g *group, w *writers) {
	victim := g.follower()
	victim.snapshot()
	w.waitAcks(20)
	victim.snapshot()
	victim.Kill()
	paths, err := filepath.Glob(filepath.Join(victim.DataDir, "snapshots", "*.snap"))
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	slices.Sort(paths)
	newest := paths[len(paths)-1]
	flipBit(t, newest, 100)
	victim.Start()
	victim.WaitReady()
	require.FileExists(t, newest+".damaged", "kept, not deleted")
	w.waitAcks(50)
	// Damage all of them, so that the node loses the source of its state and must fetch it from a peer.
	victim.Kill()
	paths, err = filepath.Glob(filepath.Join(victim.DataDir, "snapshots", "*.snap"))
	require.NoError(t, err)
	for _, path := range paths {
		flipBit(t, path, 100)
	}
	require.NoError(t, os.Remove(filepath.Join(victim.DataDir, "fsm.db")))
	victim.Start()
	victim.WaitReady()
	w.waitAcks(50)
}

func flipCheckpoint(t *testing.T, g *group, w *writers) {
	victim := g.follower()
	require.Equal(t, 0, victim.Terminate(), "a checkpoint is written at a clean stop")
	path := filepath.Join(victim.DataDir, "fsm.db")
	b, err := os.ReadFile(path)
	require.NoError(t, err)
	for page := int64(2); page < int64(len(b))/4096; page++ { // all of them: a page may be free
		flipBit(t, path, page*4096+8)
	}
	victim.Start()
	victim.WaitReady()
	kept, err := filepath.Glob(path + ".damaged-*")
	require.NoError(t, err)
	require.NotEmpty(t, kept, "the file is quarantined and rebuilt")
	w.waitAcks(50)
}

func flipStable(t *testing.T, g *group, w *writers) {
	for _, at := range []int64{16 + 48, 4096 + 16 + 48} { // the transaction number of either root: bbolt alone would take the other one
		victim := g.follower()
		victim.Kill()
		path := filepath.Join(victim.DataDir, "stable.db")
		flipBit(t, path, at)
		victim.Start()
		require.Equal(t, exitDisk, victim.WaitExit(), "%s", testcluster.Tail(victim.Log, 2000))
		requireLogged(t, victim, "it holds this node's vote", "the reason and the remedy")
		w.waitAcks(50)
		flipBit(t, path, at)
		victim.Start()
		victim.WaitReady()
	}
}

// The test follows docs/operate/runbook.md. All nodes have applied an entry and then lost it, so none may lead.
// After the checkpoints are moved aside, one node is recovered, and new nodes join it.
func TestClusterRecoversWhenEveryStateIsAheadOfEveryLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "load", channelSpec("load", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 2, 5)
	w.waitAcks(300)
	w.halt()
	for _, p := range g.nodes {
		p.Terminate()
	}
	lost := uint64(0)
	for _, p := range g.nodes {
		lost = flipEntry(t, p, lost)
	}
	for _, p := range g.nodes {
		p.Start()
	}
	wait.For(t, "a node reports that no node may lead", func() error {
		for _, p := range g.nodes {
			if strings.Contains(testcluster.Tail(p.Log, 1<<20), "rejects candidates whose log ends before its own state") {
				return nil
			}
		}
		return fmt.Errorf("none does")
	})
	for _, p := range g.nodes {
		p.Kill()
		require.NoError(t, os.Rename(filepath.Join(p.DataDir, "fsm.db"), filepath.Join(p.DataDir, "fsm.db.aside")))
	}

	// All logs end just before the lost entry, so any node will do.
	survivor := g.nodes[0]
	for _, p := range slices.Clone(g.nodes[1:]) {
		g.leave(p)
	}
	survivor.WriteConfig([]string{survivor.Gossip})
	runPenstock(t, 0, "", "cluster", "recover", "--config", survivor.Config, "--yes", "--reason", "every log lost an entry")
	survivor.Start()
	survivor.WaitReady()
	survivor.resumeCluster()

	for _, name := range []string{"n4", "n5"} {
		p := g.layout(name)
		p.WriteConfig([]string{survivor.Gossip})
		g.nodes = append(g.nodes, p)
		p.Start()
		survivor.cli("join", name, "--voter")
		p.WaitReady()
	}

	w = startWriters(t, "load", g.addresses(), 2, 5)
	w.waitAcks(100)
	checkStored(t, g, "load", w.halt())
}

// flipEntry flips a payload bit of an entry on a stopped node, and returns the index. The default is the middle of the
// log.
func flipEntry(t *testing.T, p *process, index uint64) uint64 {
	t.Helper()
	return flipPayload(t, p, func(r wal.Record) bool { return index == 0 || r.Index == index })
}

// flipEntryIn flips a payload bit of the middle entry of a segment file on a stopped node.
func flipEntryIn(t *testing.T, p *process, segment string) {
	t.Helper()
	flipPayload(t, p, func(r wal.Record) bool { return segmentOf(p, r) == segment })
}

// flipPayload destroys the middle one of the matching entries, and returns its index. It reads the log to find the
// payload, because a fixed offset may fall into the padding of a batch, where a flipped bit loses no entry.
func flipPayload(t *testing.T, p *process, matches func(wal.Record) bool) uint64 {
	t.Helper()
	var large []wal.Record
	require.NoError(t, wal.Walk(vfs.OS, filepath.Join(p.DataDir, "wal"), func(r wal.Record) error {
		if len(r.Data) > 300 && matches(r) {
			r.Data = nil
			large = append(large, r)
		}
		return nil
	}))
	require.NotEmpty(t, large)

	r := large[len(large)/2]
	flipBit(t, segmentOf(p, r), r.DataOffset(150))
	return r.Index
}

// segmentOf returns the path of the segment file that holds a record.
func segmentOf(p *process, r wal.Record) string {
	return filepath.Join(p.DataDir, "wal", fmt.Sprintf("wal-%020d.seg", r.Segment))
}

// The entry lies in a sealed segment with an index, and after the snapshot. So Raft is the first to read it.
func TestDamageThatAStartDidNotReadIsRepairedOrCausesDoubt(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{SegmentBytes: "1MiB"})
	_, err := g.client().PutChannel(t.Context(), "load", channelSpec("load", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "load", g.addresses(), 4, 5)
	sealedUnderLoad(t, g, w)
	acked := w.halt()

	victim := g.follower()
	victim.Kill()
	lost := flipEntry(t, victim, 0)
	victim.Start()
	victim.WaitReady()
	requireLogged(t, victim, "log segment repaired", "a peer has the entry")
	checkStored(t, g, "load", acked)

	for _, p := range g.nodes {
		p.Terminate()
	}
	for _, p := range g.nodes {
		flipEntry(t, p, lost)
		p.Start()
	}
	exits := 0
	wait.For(t, "a node is in doubt, because no peer has the entry", func() (err error) {
		for _, p := range g.nodes {
			if p.Ended() {
				require.Equal(t, 17, p.WaitExit(), "a supervisor restarts it")
				exits++
				p.Start()
			}
			if _, err = os.Stat(filepath.Join(p.DataDir, "doubt")); err == nil {
				return nil
			}
		}
		return err
	})
	require.Positive(t, exits)
}
