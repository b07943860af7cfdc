package cluster

import (
	"encoding/binary"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// A node needs a lease to run emitters, which deliver events. After its lease has lapsed, its emitters may have moved
// to other nodes, so it gets a new one only once it has applied the last move. Otherwise two nodes would deliver the
// same events.
func TestLapsedLeaseIsGrantedOnlyToANodeThatKnowsEveryMove(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "before")
		leader.propose(t, "owners") // This command stands for the move of an emitter.
		moved := leader.sm.OwnersIndex()
		require.NotZero(t, moved)
		leader.propose(t, "after")

		const held, lapsed = true, false
		granted, refused := []byte{1}, []byte{0}
		ask := func(holdsLease bool, applied uint64) []byte {
			response, err := leader.c.serveLease(within(t, 5*time.Second), "n2", encodeLeaseRequest(holdsLease, applied, ""))
			require.NoError(t, err)
			return response
		}

		require.Equal(t, refused, ask(lapsed, moved-1), "the node does not know of the move")
		require.Equal(t, granted, ask(lapsed, moved), "the node knows of the move, and needs no later entries")
		require.Equal(t, granted, ask(held, moved-1), "the emitters of a node that holds its lease cannot have moved")

		_, err := leader.c.serveLease(within(t, 5*time.Second), "n2", nil)
		require.Error(t, err, "the request is empty")
	})
}

// A node regains its lease to deliver events only if it has applied every move of an emitter to another node. A new
// leader cannot check that while its own log has unapplied entries, so it grants none.
func TestNewLeaderGrantsNoLapsedLeaseBeforeItHasAppliedEveryMove(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, old := startStableCluster(t, 3)
		others := otherNodes(nodes, old)

		// The followers store the move, but cannot apply it.
		for _, n := range others {
			n.sm.stall.Lock()
			defer n.sm.stall.Unlock()
		}
		old.propose(t, "owners")
		const lapsed = false
		beforeTheMove := encodeLeaseRequest(lapsed, old.sm.OwnersIndex()-1, "")
		old.stop()

		var response []byte
		wait.Until(t, 30*time.Second, func() bool {
			return slices.ContainsFunc(others, func(n *testNode) bool {
				var err error
				response, err = n.c.serveLease(within(t, 5*time.Second), old.id, beforeTheMove)
				return err == nil
			})
		}, "a new leader responds")
		require.Equal(t, []byte{0}, response, "the lease is refused")
	})
}

// A node may deliver events only while it holds a lease from the leader. Its own deadline is always earlier than the
// leader's, so it has stopped before the leader gives its work to another node.
func TestALeaseEndsForItsOwnerBeforeItEndsForTheLeader(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		grants := leader.c.view.leaderTerm().grants

		for _, n := range nodes {
			wait.Until(t, 5*time.Second, func() bool {
				n.c.renew(t.Context(), leader.id)
				live, _ := grants.state(n.id, time.Now(), time.Now())
				return live && n.c.lease.Valid()
			}, "%s has a lease", n.id)

			n.c.lease.mu.Lock()
			holder := n.c.lease.until
			n.c.lease.mu.Unlock()

			// Read the leader's side second, because a renewal in between can only extend it.
			grants.mu.Lock()
			granted := grants.until[n.id]
			grants.mu.Unlock()

			require.True(t, holder.Before(granted), "%s: the holder counts on %s more than the leader", n.id, holder.Sub(granted))
		}
	})
}

// A returning node gets its lease, and resumes delivering events, before its first status report arrives. Meanwhile the
// leader gives it no new emitters (it is not Eligible), but does not count it as silent either, which would move its
// emitters away.
func TestNodeWithALeaseAndNoFreshReportKeepsItsEmitters(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		state := func(id string) OwnerNode {
			owners, _ := leader.c.Owners()
			for _, o := range owners {
				if o.ID == id {
					return o
				}
			}
			return OwnerNode{}
		}

		other := followerOf(nodes, leader).id
		wait.Until(t, 5*time.Second, func() bool { return state(other).Eligible }, "the follower becomes eligible")

		// A real report may arrive at any moment, so the report is aged again for each check.
		wait.Until(t, 5*time.Second, func() bool {
			leader.c.view.reports.age(other, reportFresh)
			o := state(other)
			return !o.Live && !o.Eligible && o.Silent < leader.c.cfg.LeaseTTL
		}, "neither live nor long silent: the leader leaves its emitters where they are")

		wait.Until(t, 5*time.Second, func() bool { return state(other).Eligible }, "its next report makes it eligible again")
	})
}

// age makes the newest report of a node older.
func (t *reportTable) age(id string, by time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.byID[id]
	r.heard = r.heard.Add(-by)
	t.byID[id] = r
}

// Raft's internal entries never reach the state machine. Even so, an idle node must not seem to lag for ever.
func TestAppliedIndexReachesTheCommitIndexOnAnIdleCluster(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "a")

		// A change of leader appends entries that the state machine never sees.
		require.NoError(t, leader.c.Transfer(within(t, 5*time.Second)))
		next := awaitLeader(t, nodes...)

		wait.Until(t, 5*time.Second, func() bool {
			s := next.c.Status()
			return s.CommitIndex > 0 && s.AppliedIndex == s.CommitIndex
		}, "the applied index reaches the commit index")
	})
}

// The leader moves work away from silent nodes in periodic rounds (polls), and such a move may be in flight when the
// node returns. The node therefore regains its lease only shortly after the start of the next round, which knows that
// it is back.
func TestReturningNodeGetsItsLeaseBetweenTwoPolls(t *testing.T) {
	g := newGrants("n1")
	now := time.Now()
	require.True(t, g.mayReturn("n2", now), "no emitter is moving yet")

	g.startRound(now)
	require.False(t, g.mayReturn("n2", now), "that poll may have decided to move the node's emitters")
	require.False(t, g.mayReturn("n2", now))

	later := now.Add(6 * time.Second)
	g.startRound(later)
	live, silent := g.state("n2", later, now)
	require.False(t, live)
	require.Zero(t, silent, "this poll counts the node as heard, so it keeps its emitters")
	require.True(t, g.mayReturn("n2", later.Add(50*time.Millisecond)))

	require.False(t, g.mayReturn("n2", later.Add(time.Minute)), "after another lapse the node waits again")
	g.startRound(later.Add(time.Minute))
	require.False(t, g.mayReturn("n2", later.Add(2*time.Minute)), "the node asked too long after the poll")
}

// The first byte of a lease request says whether the node still holds its lease, as 0 or 1. A later release may add
// values, so any other is rejected with an error that names the field.
func TestALeaseRequestWithAValueOfALaterReleaseIsRejectedByName(t *testing.T) {
	const held = 2
	request := binary.LittleEndian.AppendUint64([]byte{held}, 1)

	_, err := new(Cluster).serveLease(t.Context(), "n2", request)

	require.ErrorContains(t, err, "unknown value 2 for held")
}

// The leader may stall at any point of a lease request. If a move commits and the next round begins meanwhile, an index of
// the moves that it has read before the stall is out of date.
func TestAReturningNodeGetsNoLeaseFromAStaleIndexOfTheMoves(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		returning := followerOf(nodes, leader)
		returning.stop()
		time.Sleep(leader.c.cfg.LeaseTTL + 2*leaseMargin)

		beforeMove, _ := leader.sm.Applied()
		granted := func(applied uint64) bool {
			const held = false
			response, err := leader.c.serveLease(within(t, 5*time.Second), returning.id, encodeLeaseRequest(held, applied, ""))
			require.NoError(t, err)
			return response[0] == 1
		}

		// This round decides to move the node's emitters, so the node has to wait for the next one.
		leader.c.Owners()
		require.False(t, granted(beforeMove))

		// If the next request reads the index, the move overtakes it.
		move := sync.OnceFunc(func() {
			leader.propose(t, "owners")
			leader.c.Owners()
		})
		leader.sm.afterOwnersRead.Store(&move)
		require.False(t, granted(beforeMove))

		// The node gets its lease once it has applied the move.
		move()
		afterMove, _ := leader.sm.Applied()
		require.True(t, granted(afterMove))
	})
}
