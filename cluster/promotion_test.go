package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// In a short log, a node that is stuck near the beginning is only a few entries behind.
func TestANodeGetsNoVoteBeforeItsLogHasReachedItsOwnJoin(t *testing.T) {
	t.Parallel()
	const stuckAfter = 2

	bubble.Run(t, "a new member", func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.AppendBytes = 1 // one entry in each request
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "order")

		joiner := newTestNode(t, "joiner")
		joiner.cfg.Seeds = leader.cfg.Seeds
		makeRoom := joiner.startWithRoomUpTo(stuckAfter)
		wait.Until(t, 10*time.Second, func() bool { return leader.c.AddNonvoter(within(t, 3*time.Second), joiner.id) == nil }, "add the joiner")
		time.Sleep(2 * reportInterval)
		requireNotYetAVoter(t, joiner.id, "copying the log", leader)

		makeRoom()
		awaitPromotion(t, leader, joiner.id)
	})

	bubble.Run(t, "a new disk", func(t *testing.T) {
		h := startReplacingCluster(t, 3)
		lost := h.follower()
		old := lost.voter()

		lost.stop()
		lost.wipe()
		makeRoom := lost.startWithRoomUpTo(stuckAfter)
		h.admitNewID(lost)

		// Neither the leader nor the operator can move the vote.
		until := time.Now().Add(2 * reachableAfter)
		h.stepUntil("the replacement is overdue", func(*Replacer) bool { return time.Now().After(until) })
		require.Equal(t, old, h.seat(lost).voter())
		require.ErrorIs(t, h.leader().c.Replace(within(t, 5*time.Second), lost.id), ErrNotYet)

		makeRoom()
		h.requireReplacementFinishes(lost)
	})
}
