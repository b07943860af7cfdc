package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/fitness"
	"penstock/cluster/peer"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
)

// startIdle starts nodes with the default timers, whose votes are as slow as their logs.
func startIdle(t *testing.T, count int) (nodes []*testNode, leader *testNode) {
	nodes = newTestNodes(t, count)
	for _, n := range nodes {
		n.cfg.FS = errfs.Wrap(vfs.OS, func(op errfs.Op) error {
			if op.Kind == errfs.Commit {
				time.Sleep(2 * n.log.FsyncTime())
			}
			return nil
		})
	}
	startAll(nodes)

	leader = awaitLeader(t, nodes...)
	wait.Until(t, 10*time.Second, func() bool { return len(eligibleForWork(leader)) == count }, "all nodes become eligible")

	// A node is eligible as soon as the leader has granted its lease, but the response may still be on its way.
	for _, n := range nodes {
		wait.Until(t, time.Second, n.c.Lease().Valid, "each node receives its lease")
	}
	return nodes, leader
}

// startBusy is like startIdle, but the leader commits a few entries a second and runs rounds of placement.
func startBusy(t *testing.T, count int) (nodes []*testNode, leader *testNode) {
	nodes, leader = startIdle(t, count)

	var load sync.WaitGroup
	t.Cleanup(load.Wait)
	for _, n := range nodes {
		c := n.c
		load.Go(func() {
			for range loop.Ticks(t.Context(), 300*time.Millisecond) {
				if owners, _ := c.Owners(); len(owners) > 0 {
					_, _ = c.Propose(t.Context(), []byte("x")) // The faults make some of them fail.
				}
			}
		})
	}
	return nodes, leader
}

func setFsyncTime(d time.Duration, nodes ...*testNode) {
	for _, n := range nodes {
		n.log.fsync.Store(int64(d))
	}
}

// eligibleForWork returns the nodes to which the leader would give emitters.
func eligibleForWork(leader *testNode) (ids []string) {
	owners, _ := leader.c.Owners()
	for _, o := range owners {
		if o.Eligible {
			ids = append(ids, o.ID)
		}
	}
	return ids
}

// watchLeases returns a function that fails the test if one of the nodes has lost its lease since.
func watchLeases(t *testing.T, nodes ...*testNode) (requireKept func()) {
	lost := map[string]<-chan struct{}{}
	for _, n := range nodes {
		lost[n.id] = n.c.Lease().Lost()
	}

	return func() {
		t.Helper()
		for id, signal := range lost {
			select {
			case <-signal:
				t.Errorf("%s has lost its lease", id)
			default:
			}
		}
	}
}

// If the timeouts didn't grow, every vote from a slow disk would arrive after its term had ended, and no node would ever win.
func TestAnElectionFinishesOnSlowDisks(t *testing.T) {
	t.Parallel()

	// Raft's timers are random even in virtual time, so any term can end in a split vote. With four slow survivors, about one
	// election in a hundred needs four terms or more. A term lasts up to twice the timeout, so this limit leaves time for ten.
	const limit = 10 * 2 * maxElectionTimeout

	for _, tc := range []struct{ nodes, slow int }{
		{nodes: 3, slow: 1},
		{nodes: 3, slow: 2},
		{nodes: 5, slow: 2},
		{nodes: 5, slow: 4},
	} {
		t.Run(fmt.Sprintf("%d slow survivors of %d nodes", tc.slow, tc.nodes), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				nodes, leader := startBusy(t, tc.nodes)
				survivors := otherNodes(nodes, leader)
				setFsyncTime(700*time.Millisecond, survivors[:tc.slow]...)

				leader.stop()

				began := time.Now()
				wait.Until(t, limit, func() bool { return leaderOf(survivors...) != nil }, "a survivor leads")
				t.Log("elected after", time.Since(began))
			})
		})
	}
}

// The slow voter needs longer to store its vote than the candidate's own disk would make it wait. A candidate that gave up
// would ignore that vote, and need another term.
func TestACandidateWaitsForTheVoteOfASlowVoter(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startIdle(t, 3)
		survivors := otherNodes(nodes, leader)
		fast, slow := survivors[0], survivors[1]
		term := leader.c.Status().Term

		setFsyncTime(700*time.Millisecond, slow)
		time.Sleep(3 * reportInterval)

		// The slow node misses the last entry, so it cannot stand too and split the vote.
		leader.propose(t, "the slow node is still storing this entry")
		time.Sleep(100 * time.Millisecond)
		leader.propose(t, "so it never receives this one")
		require.NoError(t, leader.c.stopRaft())

		wait.Until(t, time.Minute, fast.c.IsLeader, "the fast node leads")
		require.Equal(t, term+1, fast.c.Status().Term)
	})
}

func TestACandidateAllowsOnlyForTheDisksThatAMajorityNeeds(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const fsync = 300 * time.Millisecond
		nodes, leader := startIdle(t, 5)
		followers := otherNodes(nodes, leader)
		candidate := followers[0].c
		slowestNeeded := func() time.Duration {
			time.Sleep(3 * reportInterval)
			timers := newElectionTimers(candidate.base, candidate.view.instance())
			timers.lastLeader, timers.leaderSeen = raft.ServerID(leader.c.net.self().VoterID()), time.Now()
			return timers.slowestNeededFsync()
		}

		setFsyncTime(fsync, followers[1])
		require.Zero(t, slowestNeeded(), "two fast followers are enough")

		setFsyncTime(fsync, followers[2])
		require.Equal(t, fsync, slowestNeeded(), "the leader's fast disk is of no use once it has died")

		for _, n := range followers[1:3] {
			require.NoError(t, leader.c.Demote(within(t, 10*time.Second), n.id, true))
		}
		setFsyncTime(fsync/2, followers[3])
		setFsyncTime(0, followers[1])
		require.Equal(t, fsync/2, slowestNeeded(), "nonvoters don't count, whether they are fast or slow")
	})
}

// Several timeouts grow with a node's fsync time. If disks become slow just as the leader dies, no entry is written that
// could reveal it, so the nodes have to learn it from storing their votes.
func TestVotesCountTowardsTheFsyncTime(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const fsync = 700 * time.Millisecond
		nodes, leader := startIdle(t, 3)
		survivors := otherNodes(nodes, leader)

		leader.stop()
		setFsyncTime(fsync, survivors...)
		wait.Until(t, 2*time.Minute, func() bool { return leaderOf(survivors...) != nil }, "a survivor leads")

		for _, n := range survivors {
			require.Equal(t, fsync, time.Duration(n.log.observed.Load()), n.id)
		}
	})
}

// A candidate may store its own vote before it asks for others, which takes seconds on a slow disk. If it granted a rival's
// pre-vote meanwhile, both would stand in the same term and split the vote.
func TestANodeRefusesPreVotesOnlyWhileItStoresAVote(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startIdle(t, 3)
		n := otherNodes(nodes, leader)[0]
		isRefused := func(request any) bool {
			return n.c.filterRPC(raft.RPC{Command: request, RespChan: make(chan raft.RPCResponse, 1)})
		}
		preVote := &raft.RequestPreVoteRequest{Term: 99, LastLogIndex: 99, LastLogTerm: 98}
		vote := &raft.RequestVoteRequest{Term: 99, LastLogIndex: 99, LastLogTerm: 98}

		setFsyncTime(100*time.Millisecond, n)
		stored := make(chan error, 1)
		go func() { stored <- n.c.replica.Stable.Set([]byte("LastVoteCand"), []byte(leader.id)) }()
		synctest.Wait()

		require.True(t, isRefused(preVote))
		require.False(t, isRefused(vote), "a real vote waits for the write instead")

		require.NoError(t, <-stored)
		require.False(t, isRefused(preVote))
	})
}

func TestFollowersNoticeADeadLeaderSoonAfterTheHeartbeatTimeout(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startBusy(t, 5)

		// Stop only Raft, because stopping the whole node would give the followers more time.
		require.NoError(t, leader.c.stopRaft())
		time.Sleep(1500 * time.Millisecond) // The heartbeat timeout is one second.

		for _, n := range otherNodes(nodes, leader) {
			require.NotEqual(t, leader.id, n.c.Leader())
		}
	})
}

// Votes must be synced, so the election timeout grows to twelve times the duration of an fsync. The timeouts also
// double with each term that produces no leader.
func TestTheElectionTimeoutFollowsTheDiskAndDoublesUpToALimit(t *testing.T) {
	timers := Timers{Heartbeat: time.Second, Election: time.Second}

	// The arguments are the time of an fsync and the number of terms without a leader.
	require.Equal(t, timers, timers.lengthened(time.Millisecond, 0))
	require.Equal(t, Timers{Heartbeat: time.Second, Election: 6 * time.Second}, timers.lengthened(500*time.Millisecond, 0))
	require.Equal(t, Timers{Heartbeat: 4 * time.Second, Election: 4 * time.Second}, timers.lengthened(0, 2))
	require.Equal(t, maxElectionTimeout, timers.lengthened(time.Second, 1000).Election)

	long := Timers{Heartbeat: time.Minute, Election: time.Minute}
	require.Equal(t, long, long.lengthened(0, 3), "a configured timeout is never shortened")
}

// A node loses leadership or delivery work only if it is much slower than the majority. If all disks slow down
// together, the leader stays, and every node keeps its lease and remains eligible for work.
func TestNothingMovesWhileAllDisksAreEquallySlow(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startBusy(t, 3)
		term := leader.c.Status().Term
		requireLeasesKept := watchLeases(t, nodes...)

		setFsyncTime(700*time.Millisecond, nodes...)
		for range 10 {
			time.Sleep(time.Second)
			_, err := followerOf(nodes, leader).c.ReadIndex(t.Context())
			require.NoError(t, err)
			require.Len(t, eligibleForWork(leader), 3)
		}

		require.Equal(t, term, leader.c.Status().Term)
		requireLeasesKept()
	})
}

// A leader that knows its followers' disks to be slow waits longer for their responses before it steps down, but not
// for ever.
func TestALeaderWaitsForFollowersOnlyAsLongAsTheirDisksExplain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startBusy(t, 3)
		followers := otherNodes(nodes, leader)
		setFsyncTime(700*time.Millisecond, followers...)
		time.Sleep(3 * time.Second)

		// Opening a segment blocks both followers for a few fsyncs.
		for _, n := range followers {
			resume := n.hangDisk()
			defer resume()
		}
		time.Sleep(2 * time.Second)
		require.True(t, leader.c.IsLeader())

		// While it waits, the leader serves no reads, and in the end it steps down.
		_, err := leader.c.TryReadIndex(within(t, 500*time.Millisecond))
		require.Error(t, err)
		wait.Until(t, 5*time.Second, func() bool { return !leader.c.IsLeader() }, "the leader steps down")
	})
}

// A leader whose disk is much slower than the others hands over. It gets no delivery work until its disk has been fast
// again for a minute.
func TestASlowLeaderHandsOverAndGetsWorkAgainAfterItHasRecovered(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, slow := startBusy(t, 3)
		requireLeasesKept := watchLeases(t, nodes...)

		setFsyncTime(100*time.Millisecond, slow)
		successor := awaitLeader(t, otherNodes(nodes, slow)...)

		// The successor has never seen the slow disk, and still keeps work away.
		setFsyncTime(0, slow)
		time.Sleep(30 * time.Second)
		require.Equal(t, fitness.Slow, slow.c.Status().Fitness)
		require.NotContains(t, eligibleForWork(successor), slow.id)
		requireLeasesKept()

		wait.Until(t, 35*time.Second, func() bool { return len(eligibleForWork(successor)) == 3 }, "it is eligible again")
	})
}

// A follower that lags far behind is denied the lease to deliver events. The leader counts it as silent although it
// keeps asking, so that its work moves to other nodes.
func TestANodeThatIsBehindHasNoLeaseUntilItHasCaughtUp(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startBusy(t, 3)
		lagging := followerOf(nodes, leader)

		resume := sync.OnceFunc(lagging.hangDisk())
		defer resume()
		wait.Until(t, 15*time.Second, func() bool {
			owners, _ := leader.c.Owners()
			return slices.ContainsFunc(owners, func(o OwnerNode) bool { return o.ID == lagging.id && o.Silent > 5*time.Second })
		}, "its requests for a lease do not keep its emitters from moving")
		require.False(t, lagging.c.Lease().Valid())
		require.Equal(t, fitness.Behind, lagging.c.Status().Fitness)

		resume()
		wait.Until(t, 15*time.Second, lagging.c.Lease().Valid, "it gets its lease back")
	})
}

// The leader renews a lease that is still held without checking whether the node's work has moved. The node must
// therefore ignore a renewal that arrives after the lease has lapsed.
func TestARenewalCountsForNothingIfTheLeaseLapsedBeforeItArrived(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startBusy(t, 3)
		follower := followerOf(nodes, leader).c

		// The leader renews every held lease, but too late.
		granted, refused := []byte{1}, []byte{0}
		var lateGrants atomic.Int32
		leader.c.net.server.Handle(methodLease, peer.FewSlots, func(_ context.Context, from string, request []byte) ([]byte, error) {
			if held := request[0] == 1; !held || from != follower.cfg.NodeID {
				return refused, nil
			}
			<-follower.Lease().Lost()
			lateGrants.Add(1)
			return granted, nil
		})

		<-follower.Lease().Lost()
		time.Sleep(10 * time.Millisecond)

		require.Positive(t, lateGrants.Load())
		require.False(t, follower.Lease().Valid())
	})
}

// A leadership transfer needs only one election, even if storing a vote takes longer than the default election timeout.
func TestATransferOnSlowDisksReachesItsSuccessorInOneTerm(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		// The first node of the configuration takes longest, because it stores its own vote before it asks for others.
		nodes, _ := startIdle(t, 3)
		successor, leader := nodes[0], nodes[2]
		require.NoError(t, leader.c.TransferTo(t.Context(), leader.id))
		awaitLeader(t, leader)
		setFsyncTime(700*time.Millisecond, nodes...)
		time.Sleep(2 * time.Second)

		term := leader.c.Status().Term
		err := leader.c.TransferTo(t.Context(), successor.id)

		require.NoError(t, err)
		awaitLeader(t, successor)
		require.Equal(t, term+1, successor.c.Status().Term)
	})
}

// A leadership transfer that times out may still take effect, so its error must not be ErrRejected, which promises that
// nothing happened.
func TestATransferThatTimesOutHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startIdle(t, 3)
		successor := followerOf(nodes, leader)
		resume := successor.hangDisk()
		defer resume()
		leader.propose(t, "an entry that the successor cannot store")

		err := leader.c.TransferTo(t.Context(), successor.id)

		require.Error(t, err)
		require.NotErrorIs(t, err, ErrRejected)
	})
}
