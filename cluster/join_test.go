package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/snapshot"
	"penstock/cluster/uid"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// within returns a context that ends after d, or with the test.
func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

// requireSameLog checks that b holds every entry of a from index on, byte for byte (I2).
func requireSameLog(t *testing.T, a, b *memLog, from uint64) {
	t.Helper()
	last, _ := a.LastIndex()
	// Equal state machines prove nothing about a configuration or a no-op after the last command.
	wait.Until(t, 5*time.Second, func() bool {
		l, _ := b.LastIndex()
		return l >= last
	}, "the log reaches %d", last)
	for i := from; i <= last; i++ {
		var ea, eb raft.Log
		require.NoError(t, a.GetLog(i, &ea))
		require.NoError(t, b.GetLog(i, &eb), "entry %d", i)
		require.Equal(t, ea.Term, eb.Term, "entry %d", i)
		require.Equal(t, string(ea.Data), string(eb.Data), "entry %d", i)
	}
}

// awaitCompactedBelow waits until the log is compacted as far as the floor allows. The log keeps the entry before the
// floor, so its base, the last deleted index, is two below the floor.
func (n *testNode) awaitCompactedBelow(t *testing.T, floor uint64) {
	t.Helper()
	wait.Until(t, 5*time.Second, func() bool {
		base, _ := n.log.Base()
		return base == floor-2
	}, "the log of %s is compacted up to the entry before %d", n.id, floor)
}

// joinNode starts node with the seeds of the others and makes it a voter once it may be one.
func joinNode(t *testing.T, node, via *testNode) {
	t.Helper()
	node.cfg.Seeds = via.cfg.Seeds
	node.start()
	wait.Until(t, 10*time.Second, func() bool { return node.c.Status().Outside }, "%s knows that it is no member yet", node.id)
	wait.Until(t, 10*time.Second, func() bool {
		err := via.c.AddNonvoter(within(t, 3*time.Second), node.id)
		return err == nil
	}, "add %s", node.id)
	wait.Until(t, 15*time.Second, func() bool {
		return via.c.Promote(within(t, 3*time.Second), node.id) == nil
	}, "promote %s", node.id)
	require.False(t, node.c.Status().Outside)
}

// A new node reports that it is outside the cluster, and must be joined, only if the newest configuration among its
// peers' responses omits it. A founding member that has not heard of the cluster yet must not report that.
func TestNodeIsOutsideOnlyIfTheNewestMembersOmitIt(t *testing.T) {
	respond := func(index uint64, members ...string) helloResponse {
		return helloResponse{hello: &hello{ClusterID: uid.ID{1}, ConfigIndex: index, Members: members}}
	}
	fresh := &hello{Self: replica.Peer{ID: "n4"}}

	require.False(t, notMember(fresh, nil))
	require.False(t, notMember(fresh, []helloResponse{{err: errStaleIncarnation}, {hello: &hello{}}}), "no peer has a cluster")
	require.False(t, notMember(fresh, []helloResponse{respond(1, "n1", "n4")}))
	require.True(t, notMember(fresh, []helloResponse{respond(1, "n1", "n2"), {err: errStaleIncarnation}}))
	require.False(t, notMember(fresh, []helloResponse{respond(9, "n1", "n4"), respond(1, "n1")}), "the older list does not count")
}

// Undelivered events live in the log, so a new node needs a snapshot and also every entry from the oldest one still in
// use (the floor). Node n4 gets both from a compacted log, becomes the leader, and passes both on to n5.
func TestJoinedNodeGetsEveryNeededEntryAndPassesItOn(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		for i := range 40 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		const floor = 25
		leader.releaseEntriesBelow(t, floor)

		takeTwoSnapshots(t, nodes...)
		leader.awaitCompactedBelow(t, floor)
		for i := range 20 {
			leader.propose(t, fmt.Sprintf("b%d", i))
		}

		n4 := newTestNode(t, "n4")
		joinNode(t, n4, leader)
		awaitSameCommands(t, leader, n4)
		require.Equal(t, 1, n4.log.resets, "exactly one installation")
		base, _ := n4.log.Base()
		require.Equal(t, uint64(floor-1), base)
		requireSameLog(t, leader.log, n4.log, floor)

		require.NoError(t, leader.c.TransferTo(within(t, 5*time.Second), "n4"))
		wait.Until(t, 10*time.Second, n4.c.IsLeader, "n4 leads")
		for i := range 20 {
			n4.propose(t, fmt.Sprintf("c%d", i))
		}
		const laterFloor = 35
		n4.releaseEntriesBelow(t, laterFloor)
		takeTwoSnapshots(t, n4)
		n4.propose(t, "d")
		n4.awaitCompactedBelow(t, laterFloor)

		n5 := newTestNode(t, "n5")
		joinNode(t, n5, n4)
		awaitSameCommands(t, n4, n5, leader)
		require.Equal(t, 1, n5.log.resets, "exactly one installation")
		requireSameLog(t, n4.log, n5.log, laterFloor)
		wait.Until(t, 5*time.Second, func() bool { return n4.c.replica.Floor.Pinned() == 0 }, "the transfer releases the floor")

		// A joined node starts again from its base, its snapshot and its log.
		n5.stop()
		n4.propose(t, "while n5 is away")
		n5.start()
		awaitSameCommands(t, n4, n5)
		require.Equal(t, 1, n5.log.resets)
	})
}

// takeTwoSnapshots takes two snapshots on each node, with something between them.
func takeTwoSnapshots(t *testing.T, nodes ...*testNode) {
	t.Helper()
	for range snapshot.KeepSnapshots {
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "between snapshots")
		awaitSameCommands(t, nodes...)
		for _, n := range nodes {
			require.NoError(t, n.c.TakeSnapshot())
		}
	}
}

// The snapshot must reach the start of the node's own log. On a quiet cluster, the peers would never take another one by
// themselves.
func TestANodeThatFetchesASnapshotGetsANewerOneThanItsPeersHad(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const floor = 30
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		takeTwoSnapshots(t, nodes...)
		leader := awaitLeader(t, nodes...)
		victim := followerOf(nodes, leader)

		// Only the victim takes further snapshots, so its log begins after those of the others.
		for i := range floor {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		for range snapshot.KeepSnapshots {
			leader.releaseEntriesBelow(t, floor)
			awaitSameCommands(t, nodes...)
			require.NoError(t, victim.c.TakeSnapshot())
		}
		victim.awaitCompactedBelow(t, floor)

		victim.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(victim.dir, "snapshots")))
		victim.sm = &toySM{}
		victim.start()

		wait.Until(t, time.Minute, func() bool { return victim.c.view.instance() != nil }, "the victim gets a snapshot")
		awaitSameCommands(t, nodes...)
	})
}

// A node that has lost its state machine rebuilds it from its snapshot and its compacted log.
func TestStateOfADeletedStoreIsRebuilt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		for i := range 30 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, 20)
		takeTwoSnapshots(t, nodes...)
		leader.propose(t, "after")

		victim := nodes[0]
		victim.stop()
		victim.sm = &toySM{}
		victim.start()

		awaitSameCommands(t, nodes[1], victim)
	})
}

// A follower's uncommitted entries reach beyond the index of the snapshot that it is sent (the label). The installation
// discards them, which leaves Raft's cached last index wrong (hashicorp/raft#697). The follower must still catch up
// with a single installation.
func TestInstallBelowTheEndOfADivergentLogRestartsRaft(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		victim := followerOf(nodes, leader)

		leader.propose(t, "before")
		awaitSameCommands(t, nodes...) // its log holds something
		victim.stop()

		// While the victim is down, the others compact their logs, so it will need a snapshot.
		for i := range 30 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, 20)
		takeTwoSnapshots(t, otherNodes(nodes, victim)...)
		leader.awaitCompactedBelow(t, 20)

		// The victim's entries were never committed, and reach far above the label.
		victim.log.entries = victim.log.entries[:2]
		victim.sm.state = toyState{}
		for i := uint64(3); i < 60; i++ {
			require.NoError(t, victim.log.StoreLog(&raft.Log{Index: i, Term: 1, Type: raft.LogNoop}))
		}

		victim.start()
		awaitSameCommands(t, leader, victim)

		leader.propose(t, "on it goes")
		awaitSameCommands(t, leader, victim)
		require.Equal(t, 1, victim.log.resets)
		requireSameLog(t, leader.log, victim.log, 20)
	})
}

// A node that has lost its state and all snapshots cannot rebuild them from a compacted log. It fetches a snapshot from
// a peer before Raft starts (docs/internals/design/replication.md#snapshots-and-new-nodes).
func TestLostSnapshotsAndStateAreFetchedFromAPeer(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		for i := range 30 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, 20)
		takeTwoSnapshots(t, nodes...)
		leader.propose(t, "after")
		awaitSameCommands(t, nodes...)

		victim := nodes[1]
		victim.awaitCompactedBelow(t, 20)
		victim.stop()
		require.NoError(t, os.RemoveAll(filepath.Join(victim.dir, "snapshots")))
		victim.sm = &toySM{}
		victim.start()
		awaitSameCommands(t, nodes[0], victim)

		awaitLeader(t, nodes...).propose(t, "on it goes")
		awaitSameCommands(t, nodes...)

		require.Zero(t, victim.log.resets, "the node keeps its own log")
		requireSameLog(t, nodes[0].log, victim.log, 20)
		wait.Until(t, 5*time.Second, func() bool { return victim.c.Status().PayloadComplete }, "it caught up")
	})
}

// While a node restarts Raft, it has no instance until the old one has stopped. The join loop, which starts the first
// instance, must not take that gap for "never started" and run a second one on the same log.
func TestRaftRestartNeverRunsTwoInstances(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		victim := otherNodes(nodes, leader)[0]
		old := victim.c.view.instance()

		// A hanging write keeps the old instance from stopping.
		resume := victim.hangDisk()
		t.Cleanup(resume)
		leader.propose(t, "held")
		wait.Until(t, 5*time.Second, func() bool { return victim.c.replica.Log.Writing.Load() != 0 }, "its Raft is in StoreLogs, and cannot stop")
		victim.c.askRebuild()
		wait.Until(t, 5*time.Second, func() bool { return victim.c.view.instance() == nil }, "the old instance is withdrawn")

		// Wake the join loop again and again during that gap.
		for end := time.Now().Add(time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			loop.Poke(victim.c.gossip.news)
			require.Nil(t, victim.c.view.instance(), "another instance while the old one runs: %p", old)
		}

		resume()
		wait.Until(t, 20*time.Second, func() bool { return victim.c.view.instance() != nil }, "Raft restarts")

		leader.propose(t, "on it goes")
		awaitSameCommands(t, leader, victim)
		require.False(t, victim.c.replica.InDoubt())
		require.Equal(t, raft.Shutdown, old.raft.State())
	})
}

// Peers remember where a node's log ended. If they know a higher index or a later term, the log may be an old copy, so
// the node withholds its vote (is in doubt). The term matters because an old, uncommitted tail can be the longer one.
func TestALogThatEndsInAnEarlierTermThanPeersKnowIsInDoubt(t *testing.T) {
	// The node's own log ends at index 50 in term 3.
	for name, known := range map[string]struct {
		index, term uint64
		doubt       bool
	}{
		"as known":             {index: 50, term: 3},
		"longer than known":    {index: 40, term: 3},
		"known without a term": {index: 40},
		"shorter":              {index: 51, term: 3, doubt: true},
		"of an earlier term":   {index: 40, term: 5, doubt: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := newStoreFixture(t, t.TempDir())
			b.appendEntries(t, entrySpan{first: 1, last: 50, term: 3})
			c := &joiner{base: &base{replica: b.replica(t), life: newLifecycle(testLogger("n1"), nil)}}
			c.remembered.Add("n2", replica.Position{Index: 10, Term: 1})
			c.remembered.Add("n3", replica.Position{Index: known.index, Term: known.term})

			c.life.enter(phaseRepairing)
			require.NoError(t, c.compareEnd())
			require.False(t, c.replica.InDoubt(), "a damaged log is compared only after its repair")

			c.life.enter(phaseJoining)
			require.NoError(t, c.compareEnd())
			require.Equal(t, known.doubt, c.replica.InDoubt())
		})
	}
}

// A node notes the end of its log in a separate file when it stops. It therefore recognizes a restored older log even
// if no running peer knows better, and withholds its vote (is in doubt) so that no acknowledged entry is lost.
func TestLogFromBeforeTheLastCleanStopIsInDoubtWithoutWitnesses(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, _ := startStableCluster(t, 3)
		n1, n2, n3 := nodes[0], nodes[1], nodes[2]
		awaitLeader(t, nodes...).propose(t, "before")
		awaitSameCommands(t, nodes...)

		// Copy the log of n3. Then n2 and n3 commit more while n1 is down.
		n1.stop()
		n3.stop()
		older := slices.Clone(n3.log.entries)
		n3.start()
		for i := range 20 {
			awaitLeader(t, n2, n3).propose(t, fmt.Sprintf("acknowledged%d", i))
		}
		awaitSameCommands(t, n2, n3)
		want := n2.sm.commands()
		n2.stop()
		n3.stop()

		// Node n3 returns with the copy. The only witness, n2, is down.
		n3.log.entries, n3.sm = older, &toySM{}
		n1.start()
		n3.start()
		wait.Until(t, 10*time.Second, func() bool { return n3.c.replica.InDoubt() }, "n3 does not notice its loss")
		requireNever(t, 3*time.Second, func() bool { return leaderOf(n1, n3) != nil }, "a majority that lacks acknowledged entries has a leader")

		n2.start()
		awaitSameCommands(t, n2, n1, n3)
		require.Equal(t, want, n3.sm.commands()[:len(want)])
		wait.Until(t, 10*time.Second, func() bool { return !n3.c.replica.InDoubt() }, "the node stays in doubt")
	})
}

// A node notes the end of its log in a separate file. If that note is ahead of the log at the next start, entries are
// lost, so the node withholds its vote (is in doubt), or exits if it has no peers.
func TestNodeComparesItsNotedLogEndByTermThenIndex(t *testing.T) {
	// The log ends at index 50 in term 3. Each case is the end that the node noted before its restart.
	for name, noted := range map[string]struct {
		index, term uint64
		lost        bool
	}{
		"nothing":                        {},
		"as it is":                       {index: 50, term: 3},
		"less":                           {index: 40, term: 3},
		"a tail that a later leader cut": {index: 60, term: 2},
		"more":                           {index: 51, term: 3, lost: true},
		"a later term":                   {index: 40, term: 4, lost: true},
	} {
		t.Run(name, func(t *testing.T) {
			b := newStoreFixture(t, t.TempDir())
			b.appendEntries(t, entrySpan{first: 1, last: 50, term: 3})

			before := b.replica(t)
			before.Peers.NoteOwnEnd(replica.Position{Index: noted.index, Term: noted.term})
			before.Peers.NoteOwnEnd(replica.Position{Index: 1, Term: 1}) // An earlier end must not replace the note.
			require.NoError(t, before.Peers.Close())

			c := &joiner{base: &base{replica: b.replica(t), life: newLifecycle(testLogger("n1"), nil)}}
			require.NoError(t, c.compareEnd())
			require.Equal(t, noted.lost, c.replica.InDoubt())

			one := b.replica(t)
			one.Single = true
			if err := one.CompareEnd(replica.RememberedEnd{}); noted.lost {
				require.Equal(t, datadir.ExitDamage, datadir.ExitCodeOf(err, 0), "no other node has the entries")
			} else {
				require.NoError(t, err)
			}
		})
	}
}
