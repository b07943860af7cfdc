package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/wal"
)

// A node that may have lost acknowledged entries is "in doubt", and does not vote until it holds a new entry from the
// leader. Reaching that entry's index with stale entries of its own is not enough.
func TestDoubtEndsOnlyWithTheLeadersOwnEntries(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		awaitSameCommands(t, nodes...)
		victim := otherNodes(nodes, leader)[0]

		// The victim is in doubt, and has a long tail of entries that were never committed.
		victim.stop()
		last, err := victim.log.LastIndex()
		require.NoError(t, err)
		var e raft.Log
		require.NoError(t, victim.log.GetLog(last, &e))
		for i := last + 1; i < last+50; i++ {
			require.NoError(t, victim.log.StoreLog(&raft.Log{Index: i, Term: e.Term, Type: raft.LogNoop}))
		}
		require.NoError(t, replica.NoteDoubt(datadir.On(nil, victim.dir), "its mark is lost"))

		// The others move on to a later term than that of the tail.
		if leader.c.Status().Term == e.Term {
			leader.stop()
			leader.start()
		}
		leader = awaitLeader(t, otherNodes(nodes, victim)...)
		require.Greater(t, leader.c.Status().Term, e.Term)
		leader.propose(t, "what the victim has not got")

		// While the victim's disk blocks the removal of the tail, the leader's entries cannot arrive.
		cut := make(chan struct{})
		unblock := sync.OnceFunc(func() { close(cut) })
		t.Cleanup(unblock)
		victim.log.cut = cut
		victim.start()
		wait.Until(t, 10*time.Second, func() bool { return victim.c.Leader() != "" }, "it hears the leader")
		require.True(t, victim.c.replica.InDoubt())
		requireNever(t, 4*doubtCheckInterval, func() bool { return !victim.c.replica.InDoubt() }, "its own old tail ended the doubt")

		victim.log.mu.Lock()
		victim.log.cut = nil
		victim.log.mu.Unlock()
		unblock()
		wait.Until(t, 10*time.Second, func() bool { return !victim.c.replica.InDoubt() }, "the node stays in doubt")
		awaitSameCommands(t, leader, victim)
	})
}

// The leader neither promotes nor hands over to a node that may have lost acknowledged entries (is in doubt). Such a
// node withholds its vote, so it would raise the quorum without helping a candidate reach it.
func TestANodeInDoubtGetsNoVoteAndNoLeadership(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 4)
		others := otherNodes(nodes, leader)
		learner, voter := others[0], others[1]
		wait.Until(t, 10*time.Second, func() bool {
			return leader.c.Demote(within(t, 3*time.Second), learner.id, withForce) == nil
		}, "the learner is demoted")

		putInDoubt := func(n *testNode) {
			// A doubt ends when the log reaches this entry, so an unreachable one makes it last.
			raiseDoubtWithBarrier(t, n, 0, replica.Position{Index: 1 << 40, Term: 1 << 40})
			wait.Until(t, 10*time.Second, func() bool {
				r, _ := leader.c.view.reports.get(n.id)
				return r.InDoubt
			}, "%s reports its doubt", n.id)
		}

		putInDoubt(learner)
		err := leader.c.Promote(within(t, 3*time.Second), learner.id)
		require.ErrorIs(t, err, ErrRejected)
		require.ErrorContains(t, err, "in doubt")

		putInDoubt(voter)
		err = leader.c.TransferTo(within(t, 3*time.Second), voter.id)
		require.ErrorIs(t, err, ErrRejected)
		require.ErrorContains(t, err, "in doubt")
		wait.Until(t, 10*time.Second, func() bool { return leader.c.view.leaderTerm().successor() == others[2].id }, "the only voter without a doubt is the successor")

		// Even the longest log does not make a node in doubt the successor.
		leader.c.view.reports.mu.Lock()
		r := leader.c.view.reports.byID[voter.id]
		r.Self.LastIndex = 1 << 40
		leader.c.view.reports.byID[voter.id] = r
		leader.c.view.reports.mu.Unlock()
		require.Equal(t, others[2].id, leader.c.view.leaderTerm().successor())

		putInDoubt(others[2])
		require.Empty(t, leader.c.view.leaderTerm().successor())

		require.NoError(t, learner.c.replica.Doubt.End())
		wait.Until(t, 10*time.Second, func() bool { return leader.c.Promote(within(t, 3*time.Second), learner.id) == nil }, "the learner is promoted once its doubt has ended")

		for _, n := range others[1:] {
			require.NoError(t, n.c.replica.Doubt.End())
		}
		wait.Until(t, 10*time.Second, func() bool { return leader.c.Transfer(within(t, 3*time.Second)) == nil }, "the leader hands over once the doubts have ended")
	})
}

// A node that may have lost entries (is in doubt) asks the leader to commit a barrier, and is trusted again once it
// holds that entry. It does not wait for its log to regain its old length, because the lost entries may never have been
// committed.
func TestADoubtEndsWithOneBarrierHoweverFarTheLogHadReached(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		leader.propose(t, "a")
		awaitSameCommands(t, nodes...)
		victim := followerOf(nodes, leader)
		before := leader.c.Status().LastIndex

		// The victim remembers a barrier from the leader of an earlier term, which has since been lost.
		raiseDoubtWithBarrier(t, victim, 1<<40, replica.Position{Index: 1 << 40, Term: 1})
		wait.Until(t, 20*time.Second, func() bool { return !victim.c.replica.InDoubt() }, "the doubt does not end")

		var e raft.Log
		require.NoError(t, victim.log.GetLog(before+1, &e), "the doubt ended without a new entry")
		require.Equal(t, raft.LogBarrier, e.Type)
	})
}

// raiseDoubtWithBarrier puts a running node in doubt, as if a leader had already given it the barrier.
func raiseDoubtWithBarrier(t *testing.T, n *testNode, until uint64, barrier replica.Position) {
	n.c.votes.mu.Lock()
	defer n.c.votes.mu.Unlock()

	require.NoError(t, n.c.replica.Doubt.Raise(until, "a test"))
	n.c.votes.barrier, n.c.votes.losses = barrier, n.c.replica.Doubt.Losses()
}

// An installation can clear the log of a node that is in doubt already, and its new base then passes the old barrier.
func TestABarrierDoesNotEndTheDoubtAboutALaterLoss(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		leader.propose(t, "a")
		awaitSameCommands(t, nodes...)
		victim := followerOf(nodes, leader)
		end, err := victim.c.replica.LogEnd()
		require.NoError(t, err)

		raiseDoubtWithBarrier(t, victim, end.Index, end)
		require.NoError(t, victim.c.replica.Doubt.Raise(end.Index, "a second loss"))
		wait.Until(t, 20*time.Second, func() bool { return !victim.c.replica.InDoubt() }, "the doubt does not end")

		require.NoError(t, victim.log.GetLog(end.Index+1, new(raft.Log)), "the doubt ended without a new barrier")
	})
}

// A node withholds its vote while it is starting, or while it may have lost entries (is in doubt), and the error says
// why. In doubt it votes only if all voters run, no majority exists without doubt, and the candidate has the best log.
func TestMayVoteNamesItsReason(t *testing.T) {
	b := newStoreFixture(t, t.TempDir())
	b.appendEntries(t, entrySpan{first: 1, last: 50, term: 3})
	m, err := newMetrics(nil)
	require.NoError(t, err)
	logger := testLogger("n1")
	v := &voteGuard{
		base:   &base{cfg: Config{NodeID: "n1"}, logger: logger, metrics: m, replica: b.replica(t), life: newLifecycle(logger, nil)},
		voters: map[string]voterReport{},
	}
	v.replica.NodeID = "n1"
	require.NoError(t, v.replica.Peers.Configure(raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2"}, {ID: "n3"}}}, 1))

	candidate := replica.Position{Index: 50, Term: 3}
	const sure, unsure = false, true
	reports := func(id string, last uint64, inDoubt bool) {
		v.voters[id] = voterReport{logState{Started: true, Last: last, LastTerm: 3, InDoubt: inDoubt}, time.Now().Add(time.Hour)}
	}

	require.ErrorContains(t, v.mayVote(candidate), "joining")
	v.life.enter(phaseRunning)
	require.NoError(t, v.mayVote(candidate))

	// A node in doubt votes only as a last resort. The following steps meet its conditions one by one.
	require.NoError(t, v.replica.Doubt.Raise(0, "a test"))
	reports("n2", 50, sure)
	require.ErrorContains(t, v.mayVote(candidate), "n3 is not running")

	reports("n3", 50, sure)
	require.ErrorContains(t, v.mayVote(candidate), "can elect a leader without it")

	reports("n3", 51, unsure)
	require.ErrorContains(t, v.mayVote(candidate), "n3 leads or has a better log")

	reports("n3", 40, unsure)
	require.ErrorContains(t, v.mayVote(replica.Position{Index: 60, Term: 2}), "its own log")
	require.False(t, v.alarmed)

	// Now all conditions hold, so the node votes and raises the alarm.
	require.NoError(t, v.mayVote(candidate))
	require.True(t, v.alarmed)

	// The node has applied an entry that the candidate lacks.
	b.sm.state.Index = 51
	require.ErrorContains(t, v.mayVote(candidate), "its state is ahead")
}

// Raft runs only in phaseRunning. A node cannot enter that phase directly from repairing its log, nor after Close.
func TestRaftNeverStartsOnADamagedLogOrAClosedNode(t *testing.T) {
	life := newLifecycle(testLogger("n1"), nil)
	require.True(t, life.enter(phaseRepairing))
	require.Panics(t, func() { life.enter(phaseRunning) })

	require.Equal(t, phaseRepairing, life.close())
	require.False(t, life.enter(phaseRunning))
}

// A node that fetches a snapshot clears its log unless that holds the label. If the label's entry is only unreadable, the node
// gives up entries that it has acknowledged, and must not vote.
func TestAFetchedSnapshotNeverClearsTheLogWithoutADoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const floor, label = 20, 19
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		for i := range 30 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, floor)
		takeTwoSnapshots(t, nodes...)
		leader.propose(t, "after")
		awaitSameCommands(t, nodes...)
		victim := followerOf(nodes, leader)
		victim.awaitCompactedBelow(t, floor)

		// The victim loses its state and its snapshots. Its disk is slow, so that the log isn't refilled at once.
		victim.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(victim.dir, "snapshots")))
		victim.sm = &toySM{}
		acknowledged := lastIndexIn(victim.log)
		victim.log.fsync.Store(int64(time.Second))
		victim.startWithLog(interceptedLog{Log: victim.log, beforeGet: func(index uint64) error {
			if base, _ := victim.log.Base(); index == label && base < label {
				return &wal.DamageError{Kind: wal.DamagePayload, Index: index}
			}
			return nil
		}})
		wait.Until(t, 30*time.Second, func() bool { return victim.c.view.instance() != nil }, "Raft starts")

		end, err := victim.c.replica.LogEnd()
		require.NoError(t, err)
		require.Less(t, end.Index, acknowledged, "the log was cleared")
		require.Error(t, victim.c.votes.mayVote(end))

		wait.Until(t, time.Minute, func() bool { return !victim.c.replica.InDoubt() }, "the doubt ends")
		require.GreaterOrEqual(t, lastIndexIn(victim.log), acknowledged)
	})
}

// A leader sends a needless snapshot if it has missed a follower's responses. The follower normally finds the label in its
// log and declines, which it can't do if that entry has become unreadable.
func TestALeadersSnapshotNeverClearsTheLogWithoutADoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const floor, label = 20, 19
		nodes := newTestNodes(t, 3)
		var damaged atomic.Pointer[testNode]
		for _, n := range nodes {
			n.startWithLog(interceptedLog{Log: n.log, beforeGet: func(index uint64) error {
				if base, _ := n.log.Base(); damaged.Load() == n && index == label && base < label {
					return &wal.DamageError{Kind: wal.DamagePayload, Index: index}
				}
				return nil
			}})
		}
		leader := awaitLeader(t, nodes...)
		for i := range 30 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, floor)
		takeTwoSnapshots(t, nodes...)
		victim := followerOf(nodes, leader)
		acknowledged := lastIndexIn(victim.log)
		damaged.Store(victim)

		meta, data, err := leader.c.replica.Snapshots.Open(leader.c.replica.Snapshots.Newest().ID)
		require.NoError(t, err)
		defer data.Close()
		from, to := []byte(leader.c.replica.VoterID()), victim.c.replica.VoterID()
		req := &raft.InstallSnapshotRequest{
			RPCHeader:          raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: from, Addr: from},
			SnapshotVersion:    meta.Version,
			Term:               leader.c.Status().Term,
			Leader:             from,
			LastLogIndex:       meta.Index,
			LastLogTerm:        meta.Term,
			Configuration:      raft.EncodeConfiguration(meta.Configuration),
			ConfigurationIndex: meta.ConfigurationIndex,
			Size:               meta.Size,
		}
		transport := leader.c.view.instance().trans
		require.NoError(t, transport.InstallSnapshot(raft.ServerID(to), raft.ServerAddress(to), req, new(raft.InstallSnapshotResponse), data))

		require.EqualValues(t, label, lastIndexIn(victim.log), "the log was cleared")
		require.True(t, victim.c.replica.InDoubt())

		wait.Until(t, time.Minute, func() bool { return !victim.c.replica.InDoubt() }, "the doubt ends")
		require.GreaterOrEqual(t, lastIndexIn(victim.log), acknowledged)
	})
}
