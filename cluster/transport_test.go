package cluster

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/cluster/hraft"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// A follower that was away gets a backlog far above one request, in pieces.
func TestBacklogOfLargeEntriesIsSentInPieces(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.AppendBytes = 64 << 10
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		away := followerOf(nodes, leader)
		away.stop()
		for range 40 {
			leader.propose(t, strings.Repeat("x", 50<<10))
		}

		away.start()
		awaitSameCommands(t, leader, away)
	})
}

// A former leader or its follower may hold uncommitted entries. A new leader's request that ends before them must not
// get them applied, even if that leader has committed other entries at their indexes.
func TestRequestCommitsNothingAfterItsLastEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.Timers = Timers{Heartbeat: 2 * time.Second, Election: 2 * time.Second, Lease: 2 * time.Second} // no other node leads meanwhile
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "committed")
		awaitSameCommands(t, nodes...)

		leader.stop()
		left := otherNodes(nodes, leader)
		from, to := left[0], left[1]
		before := to.sm.commands()
		end, err := to.c.replica.LogEnd()
		require.NoError(t, err)
		last, lastTerm := end.Index, end.Term
		term := to.c.view.instance().raft.CurrentTerm()

		// send plays a leader. Its request follows the common end of the logs, with one command or with none.
		send := func(term, commit uint64, command string) {
			req := &raft.AppendEntriesRequest{
				RPCHeader:         raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.id), Addr: []byte(from.id)},
				Term:              term,
				PrevLogEntry:      last,
				PrevLogTerm:       lastTerm,
				LeaderCommitIndex: commit,
			}
			if command != "" {
				data := toyAppendEntry(nil, to.sm.Stamp()+1, [][]byte{[]byte(command)})
				req.Entries = []*raft.Log{{Index: last + 1, Term: term, Type: raft.LogCommand, Data: data}}
			}
			var resp raft.AppendEntriesResponse
			require.NoError(t, from.c.view.instance().trans.NetworkTransport.AppendEntries(raft.ServerID(to.id), raft.ServerAddress(to.id), req, &resp))
			require.True(t, resp.Success)
		}

		// The old leader leaves an uncommitted entry. The new one announces a commit at that index, without an entry.
		send(term, last, "committed by nobody")
		send(term+1, last+1, "")
		require.Equal(t, last, to.c.view.instance().raft.CommitIndex())

		send(term+1, last+1, "committed in its place")
		wait.Until(t, 5*time.Second, func() bool { return len(to.sm.commands()) > len(before) }, "the entries that the request covers are applied")
		require.Equal(t, append(before, "committed in its place"), to.sm.commands())
	})
}

// A node takes snapshots by itself as its log grows by SnapshotBytes, compacts the log, and can rebuild its state from
// what remains.
func TestSnapshotsAreTakenByTheBytesOfTheLog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single, n.cfg.SnapshotBytes = true, 20<<10
		n.start()
		awaitLeader(t, n)

		// The state needs no entries, so only the snapshots hold the log.
		n.releaseEntriesBelow(t, 1000000)
		for range 4 {
			// A snapshot is due when the new log is as large as the state. This state holds every command ever proposed.
			before := n.c.Status().SnapshotIndex
			wait.Until(t, 20*time.Second, func() bool {
				for range 30 {
					n.propose(t, strings.Repeat("x", 1000))
				}
				return n.c.Status().SnapshotIndex > before
			}, "a snapshot is taken")
		}

		base, _ := n.log.Base()
		require.Greater(t, base, uint64(20), "the log is compacted up to the older snapshot")

		want := n.sm.commands()
		n.stop()
		n.sm = &toySM{} // the state is rebuilt from the snapshot and the log
		n.start()
		awaitLeader(t, n)
		require.Equal(t, want, n.sm.commands())
	})
}

// stopFollowerDuringWrites stops a follower for 6 s while the leader keeps committing, and returns both.
func stopFollowerDuringWrites(t *testing.T, nodes []*testNode) (leader, away *testNode) {
	t.Helper()
	leader = awaitLeader(t, nodes...)
	away = followerOf(nodes, leader)
	away.stop()
	for began := time.Now(); time.Since(began) < 6*time.Second; time.Sleep(50 * time.Millisecond) {
		leader.propose(t, "while away")
	}
	require.True(t, leader.c.IsLeader())
	return leader, away
}

// A restarted voter votes in the next election, because a stale connection to it does not count as a failure to
// reach it.
func TestAVoteIsNotLostToAConnectionFromBeforeARestart(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "x")
		awaitSameCommands(t, nodes...)

		others := otherNodes(nodes, leader)
		from, to := others[0], others[1]
		ask := func() error {
			req := &raft.RequestPreVoteRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.id), Addr: []byte(from.id)}}
			return from.c.view.instance().trans.RequestPreVote(raft.ServerID(to.id), raft.ServerAddress(to.id), req, &raft.RequestPreVoteResponse{})
		}

		// Concurrent requests fill the pool with connections.
		var wg sync.WaitGroup
		for range hraft.KeptConnections {
			wg.Go(func() { assert.NoError(t, ask()) })
		}
		wg.Wait()

		to.stop()
		to.start()
		wait.Until(t, 10*time.Second, func() bool { return to.c.view.instance() != nil }, "Raft does not start")

		require.NoError(t, ask())
	})
}

// The leader resumes replication as soon as a follower returns, although Raft alone would back off for up to 10 s after
// a long outage.
func TestANodeThatWasAwayIsSentEntriesAsSoonAsItIsBack(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.Timers = Timers{Heartbeat: 2 * time.Second, Election: 2 * time.Second, Lease: 2 * time.Second}
		}
		startAll(nodes)
		leader, away := stopFollowerDuringWrites(t, nodes)

		away.start()
		wait.Until(t, 10*time.Second, func() bool { return away.c.view.instance() != nil }, "Raft does not start")
		back := time.Now()
		wait.Until(t, 10*time.Second, func() bool { return len(away.sm.commands()) == len(leader.sm.commands()) }, "it does not catch up")

		took := time.Since(back)
		t.Logf("caught up %s after its Raft started", took.Round(time.Millisecond))
		require.Less(t, took, 2*time.Second)
	})
}

// A read on a follower waits until the follower has applied the latest commit. The leader tells it of that commit at
// once, rather than with Raft's next periodic message.
func TestAReadAtAFollowerDoesNotWaitForRaftsNewsOfTheCommit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.Timers.Commit = 2 * time.Second // Raft itself announces a commit only this late.
		}
		startAll(nodes)
		time.Sleep(10 * time.Second)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "news")

		follower := followerOf(nodes, leader)
		began := time.Now()
		_, err := follower.c.ReadIndex(t.Context())
		require.NoError(t, err)
		require.Contains(t, follower.sm.commands(), "news")
		require.Less(t, time.Since(began), time.Second)
	})
}

// Raft builds a request with several reads, and does not wait for them when it steps down. If a new leader rewrites the log
// between two of them, the request joins the start of one log to the end of another.
func TestADeposedLeaderNeverSendsAMixtureOfTwoLogs(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 5)
		network := newPartitions(nodes...)

		var slow atomic.Uint64 // a leader's read of this entry waits for resume
		resumed := make(chan struct{})
		resume := sync.OnceFunc(func() { close(resumed) })
		defer resume()
		for _, n := range nodes {
			n.startWithLog(interceptedLog{Log: n.log, beforeHead: func(index uint64) {
				if index == slow.Load() {
					<-resumed
				}
			}})
		}

		old := awaitLeader(t, nodes...)
		old.propose(t, "before")
		awaitSameCommands(t, nodes...)
		time.Sleep(2 * reportInterval) // all nodes learn the cluster's time
		victim := followerOf(nodes, old)
		majority := otherNodes(otherNodes(nodes, old), victim)

		// The leader and the victim are cut off. The victim gets one more entry, and the read of the next one is slow.
		network.separate(old, majority...)
		network.separate(victim, majority...)
		phantom := lastIndexIn(old.log) + 1
		go old.c.Propose(within(t, time.Second), []byte("never committed"))
		wait.Until(t, time.Second, func() bool { return lastIndexIn(victim.log) == phantom }, "the victim gets the entry")
		slow.Store(phantom + 1)
		go old.c.Propose(within(t, time.Second), []byte("never committed either"))
		wait.Until(t, time.Second, func() bool { return lastIndexIn(old.log) > phantom }, "the leader stores the next entry")
		time.Sleep(10 * time.Millisecond)
		slow.Store(0)

		// The majority elects a leader, which replaces both entries on the old one. Then the read goes on.
		commit(t, "committed", majority...)
		network.reconnect(old, majority...)
		wait.Until(t, 30*time.Second, func() bool { return slices.Contains(old.sm.commands(), "committed") }, "the old leader catches up")
		resume()
		time.Sleep(time.Second)

		// The victim returns only under the next leader, which finds its last entry matching and looks no further back.
		second := awaitLeader(t, majority...)
		second.stop()
		rest := otherNodes(otherNodes(nodes, second), victim)
		commit(t, "later", rest...)
		network.reconnect(victim, majority...)
		awaitSameCommands(t, rest...)
		wait.Until(t, 30*time.Second, func() bool { return slices.Contains(victim.sm.commands(), "later") }, "the victim catches up")
		require.Equal(t, old.sm.commands(), victim.sm.commands())
	})
}
