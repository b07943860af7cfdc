package cluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/rescue"
	"penstock/cluster/snapshot"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// lateJoin is a cluster whose snapshots need older entries than its present state, and a node that is about to join it. The
// leader labels a snapshot by its present state, so the joiner lacks payloads until it has caught up.
type lateJoin struct {
	nodes          []*testNode
	leader, joiner *testNode
	halfway        uint64 // an index after the snapshots, at which the state still needs the older entries
}

func newLateJoin(t *testing.T, voters int) lateJoin {
	nodes := newTestNodes(t, voters)
	for _, n := range nodes {
		n.cfg.AppendBytes = 1 // one entry in each request
	}
	startAll(nodes)
	leader := awaitLeader(t, nodes...)
	for i := range 30 {
		leader.propose(t, fmt.Sprintf("a%d", i))
	}

	// In the snapshots, the events from entry 10 on are pending. Those before entry 25 are delivered some time later.
	leader.releaseEntriesBelow(t, 10)
	takeTwoSnapshots(t, nodes...)
	leader.propose(t, "halfway")
	halfway := lastIndexIn(leader.log)
	leader.releaseEntriesBelow(t, 25)
	leader.awaitCompactedBelow(t, 25)

	joiner := newTestNode(t, "joiner")
	joiner.cfg.Seeds = leader.cfg.Seeds
	return lateJoin{nodes: nodes, leader: leader, joiner: joiner, halfway: halfway}
}

// joinHalfway adds the joiner as a nonvoter, on a disk that is full at halfway until makeRoom is called.
func (j lateJoin) joinHalfway(t *testing.T) (makeRoom func()) {
	makeRoom = j.joiner.startWithRoomUpTo(j.halfway)
	wait.Until(t, 10*time.Second, func() bool { return j.leader.c.AddNonvoter(within(t, 3*time.Second), j.joiner.id) == nil }, "add the joiner")
	wait.Until(t, 30*time.Second, func() bool {
		applied, _ := j.joiner.sm.Applied()
		return applied == j.halfway
	}, "the joiner passes the snapshot")

	base, _ := j.joiner.log.Base()
	require.LessOrEqual(t, j.joiner.sm.Floor(), base, "the state needs entries that are not in the log")
	return makeRoom
}

func (n *testNode) awaitPayloadComplete(t *testing.T) {
	t.Helper()
	wait.Until(t, 30*time.Second, func() bool { return n.c.Status().PayloadComplete }, "%s holds every payload", n.id)
}

func (n *testNode) planRecovery() (*rescue.Recovery, error) {
	return rescue.Plan(rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}, n.log, n.sm)
}

func TestANodeWhoseStateNeedsEntriesBelowItsLogIsNotComplete(t *testing.T) {
	t.Parallel()
	for name, whileDown := range map[string]func(*testing.T, *testNode){
		"after a restart": func(*testing.T, *testNode) {},
		"without its snapshot": func(t *testing.T, n *testNode) {
			require.NoError(t, os.RemoveAll(filepath.Join(n.dir, "snapshots")))
		},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			j := newLateJoin(t, 3)
			j.joinHalfway(t)

			requireIncomplete := func() {
				t.Helper()
				time.Sleep(3 * reportInterval)
				require.False(t, j.joiner.c.Status().PayloadComplete)

				j.joiner.stop()
				_, err := j.joiner.planRecovery()
				require.ErrorContains(t, err, "still catching up")
			}
			requireIncomplete()

			whileDown(t, j.joiner)
			makeRoom := j.joiner.startWithRoomUpTo(j.halfway)
			requireIncomplete()

			makeRoom()
			j.joiner.start()
			j.joiner.awaitPayloadComplete(t)
			j.joiner.stop()
			_, err := j.joiner.planRecovery()
			require.NoError(t, err)
		})
	}
}

// The marker of a second installation replaces that of the first before its snapshot is visible. A crash in between must
// not make the node forget that it still lacks payloads.
func TestAnAbortedInstallationDoesNotEndTheOneBeforeIt(t *testing.T) {
	t.Parallel()
	for name, whileDown := range map[string]func(*testing.T, *testNode){
		"after a restart":        func(*testing.T, *testNode) {},
		"without its checkpoint": func(_ *testing.T, n *testNode) { n.sm = &toySM{} },
		"without its snapshot": func(t *testing.T, n *testNode) {
			require.NoError(t, os.RemoveAll(filepath.Join(n.dir, "snapshots")))
		},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			j := newLateJoin(t, 3)
			j.joinHalfway(t)
			j.joiner.stop()

			second := &snapshot.Marker{Phase: snapshot.PhaseInstalling, ID: "never renamed", LabelIndex: j.halfway + 1, LabelTerm: 2}
			require.NoError(t, snapshot.MarkerFile(datadir.On(nil, j.joiner.dir)).Save(second))
			whileDown(t, j.joiner)

			makeRoom := j.joiner.startWithRoomUpTo(j.halfway)
			time.Sleep(3 * reportInterval)
			require.True(t, j.joiner.c.replica.Floor.NeedsEntriesBeforeLog())
			require.False(t, j.joiner.c.Status().PayloadComplete)

			j.joiner.stop()
			_, err := j.joiner.planRecovery()
			require.ErrorContains(t, err, "still catching up")

			makeRoom()
			j.joiner.start()
			j.joiner.awaitPayloadComplete(t)
		})
	}
}

// lockedBuffer collects the log lines of a running node.
type lockedBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.String()
}

// The node takes no snapshot while it waits, although one is due. That costs no space, because the state needs the whole log.
// The wait then ends without any new command.
func TestAnInstallationOnAFullDiskWaitsQuietlyAndEndsWithoutTraffic(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		j := newLateJoin(t, 1)
		var lines lockedBuffer
		j.joiner.cfg.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
		j.joiner.cfg.SnapshotBytes = 1
		makeRoom := j.joinHalfway(t)
		installed := j.joiner.c.Status().SnapshotIndex

		time.Sleep(3 * reportInterval)
		require.ErrorIs(t, j.joiner.c.TakeSnapshot(), errCatchingUp)
		require.NotContains(t, lines.String(), "snapshot")

		makeRoom()
		j.joiner.awaitPayloadComplete(t)
		wait.Until(t, 5*time.Second, func() bool { return j.joiner.c.Status().SnapshotIndex > installed }, "the snapshot that was due is taken")
	})
}

// The state alone shows that nothing is missing any more, so the node needs no leader for that.
func TestAnInstallationEndsWithoutALeaderOnceTheStateHasCaughtUp(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		j := newLateJoin(t, 1)
		j.joinHalfway(t)
		j.leader.stop()
		j.joiner.stop()

		// The node crashed after it had applied the rest, but before it removed the marker.
		j.joiner.log.entries = append(j.joiner.log.entries, j.leader.log.entries[j.halfway-j.leader.log.base:]...)
		j.joiner.sm.state = j.leader.sm.state
		j.joiner.start()

		require.Nil(t, j.joiner.c.replica.Snapshots.Pending())
	})
}

// A recovery can cut off the entries that would have raised the floor, so that the cluster's state needs entries which no
// node has. New nodes must not wait for those, or they could never run emitters.
func TestAnInstallationDoesNotWaitForEntriesThatTheLeaderLacksToo(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		j := newLateJoin(t, 1)
		survivor := j.leader
		survivor.stop()
		survivor.sm = &toySM{}
		cfg := rescue.Config{NodeID: survivor.id, Name: "test", DataDir: survivor.dir, Lost: []rescue.LostEntries{{First: j.halfway + 1}}}
		_, err := rescue.Recover(cfg, survivor.log, survivor.sm)
		require.NoError(t, err)
		survivor.start()
		awaitLeader(t, survivor)

		var lines lockedBuffer
		j.joiner.cfg.Logger = slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelError}))
		joinNode(t, j.joiner, survivor)
		awaitSameCommands(t, survivor, j.joiner)
		j.joiner.awaitPayloadComplete(t)

		base, _ := j.joiner.log.Base()
		require.LessOrEqual(t, j.joiner.sm.Floor(), base, "the state needs entries that are not in the log")
		require.NoError(t, j.joiner.c.TakeSnapshot())
		time.Sleep(3 * reportInterval)
		require.Equal(t, 1, strings.Count(lines.String(), "level=ERROR"), lines.String())
	})
}

// Before an installation begins, the node's reports show an empty log that is complete and only a few entries behind.
func TestAPromotionWaitsForTheInstallationOfASnapshot(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		j := newLateJoin(t, 3)
		makeRoom := j.joinHalfway(t)

		// The leader's newest report is from before the installation.
		early := report{Self: j.joiner.c.net.self(), PayloadComplete: true, heard: time.Now().Add(time.Hour)}
		j.leader.c.view.reports.put(early)
		requireNotYetAVoter(t, j.joiner.id, "snapshot", j.leader)

		makeRoom()
		awaitPromotion(t, j.leader, j.joiner.id)
		require.True(t, j.joiner.c.Status().PayloadComplete)
	})
}
