package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// ChangeIsNoop recognizes a membership change that is already in effect, on any node and without writing to the log. It
// returns the same error that the change itself would get.
func TestRetriedMembershipChangeSucceedsWithoutAnEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		leader.propose(t, "a")
		follower := followerOf(nodes, leader)
		awaitSameCommands(t, nodes...)
		wait.Until(t, 5*time.Second, func() bool { return follower.c.Leader() == leader.id }, "the follower knows the leader")

		before, _ := leader.log.LastIndex()
		for _, n := range []*testNode{leader, follower} {
			for _, x := range []struct {
				change, id string
				err        error
				noop       bool
			}{
				{change: "join", id: "n9", noop: true, err: ErrUnknownNode},
				{change: "promote", id: follower.id, noop: true},
				{change: "remove", id: "n9", noop: true, err: ErrNoSuchMember},
				{change: "demote", id: "n9", noop: true, err: ErrNoSuchMember},
				{change: "transfer", id: leader.id, noop: true},
				{change: "transfer", id: follower.id},
				{change: "transfer"},
				{change: "demote", id: follower.id},
				{change: "remove", id: follower.id},
			} {
				noop, err := n.c.ChangeIsNoop(t.Context(), x.change, x.id, withoutForce)
				require.Equal(t, x.noop, noop, "%s %s on %s", x.change, x.id, n.id)
				require.ErrorIs(t, err, x.err)
			}
		}

		after, _ := leader.log.LastIndex()
		require.Equal(t, before, after)

		// After a demotion, it is the second demotion that would change nothing.
		require.NoError(t, leader.c.Demote(within(t, 5*time.Second), follower.id, withForce))
		noop, err := leader.c.ChangeIsNoop(t.Context(), "demote", follower.id, withoutForce)
		require.True(t, noop)
		require.NoError(t, err)
		noop, _ = leader.c.ChangeIsNoop(t.Context(), "promote", follower.id, withoutForce)
		require.False(t, noop)
	})
}

// A promotion that the leader would reject as too early counts as a no-op. "cluster join --voter" retries until the
// node has caught up, and each attempt would otherwise leave an audit record.
func TestPromotionIsANoopUntilTheNodeHasCaughtUp(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		late := followerOf(nodes, leader)
		require.NoError(t, leader.c.Demote(within(t, 5*time.Second), late.id, withForce))
		late.stop()
		time.Sleep(2 * reportFresh)

		for _, n := range otherNodes(nodes, late) {
			noop, err := n.c.ChangeIsNoop(t.Context(), "promote", late.id, withoutForce)
			require.True(t, noop, n.id)
			require.ErrorIs(t, err, ErrNotYet)
			require.ErrorContains(t, err, "needs a fresh report")
		}

		late.start()
		wait.Until(t, 15*time.Second, func() bool {
			noop, _ := leader.c.ChangeIsNoop(t.Context(), "promote", late.id, withoutForce)
			return !noop
		}, "the promotion would take effect")
		require.NoError(t, leader.c.Promote(within(t, 5*time.Second), late.id))
	})
}

// Other nodes may have elected a new leader and changed the members, and a success that commits nothing would hide that.
func TestALeaderWithoutAQuorumDoesNotConfirmAChangeAsDone(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		require.NoError(t, leader.c.Promote(within(t, time.Second), leader.id))

		for _, n := range otherNodes(nodes, leader) {
			n.stop()
		}
		time.Sleep(time.Millisecond)

		require.True(t, leader.c.IsLeader(), "it hasn't noticed yet")
		require.Error(t, leader.c.Promote(within(t, time.Second), leader.id))
	})
}
