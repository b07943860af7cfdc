package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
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
				noop, _, err := n.c.ChangeIsNoop(t.Context(), x.change, x.id, withoutForce)
				require.Equal(t, x.noop, noop, "%s %s on %s", x.change, x.id, n.id)
				require.ErrorIs(t, err, x.err)
			}
		}

		after, _ := leader.log.LastIndex()
		require.Equal(t, before, after)

		// After a demotion, it is the second demotion that would change nothing.
		require.NoError(t, leader.c.Demote(within(t, 5*time.Second), follower.id, withForce))
		noop, _, err := leader.c.ChangeIsNoop(t.Context(), "demote", follower.id, withoutForce)
		require.True(t, noop)
		require.NoError(t, err)
		noop, _, _ = leader.c.ChangeIsNoop(t.Context(), "promote", follower.id, withoutForce)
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
			noop, _, err := n.c.ChangeIsNoop(t.Context(), "promote", late.id, withoutForce)
			require.True(t, noop, n.id)
			require.ErrorIs(t, err, ErrNotYet)
			require.ErrorContains(t, err, "needs a fresh report")
		}

		late.start()
		wait.Until(t, 15*time.Second, func() bool {
			noop, _, _ := leader.c.ChangeIsNoop(t.Context(), "promote", late.id, withoutForce)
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

// requireNotYetAVoter requires that each of the nodes tells a caller who asks for a voter to wait, on both paths.
func requireNotYetAVoter(t *testing.T, id, why string, nodes ...*testNode) {
	t.Helper()
	for _, n := range nodes {
		noop, _, err := n.c.ChangeIsNoop(t.Context(), "promote", id, withoutForce)
		require.False(t, noop && err == nil, "%s calls the promotion done", n.id)

		err = n.c.Promote(within(t, 5*time.Second), id)
		require.ErrorIs(t, err, ErrNotYet, n.id)
		require.ErrorContains(t, err, why, n.id)
	}
}

func awaitPromotion(t *testing.T, via *testNode, id string) {
	t.Helper()
	wait.Until(t, 30*time.Second, func() bool { return via.c.Promote(within(t, 3*time.Second), id) == nil }, "%s can vote", id)
}

func TestAPromotionIsNotDoneFromTheMomentThatItsNodeDies(t *testing.T) {
	t.Parallel()
	for name, hasVote := range map[string]bool{"a voter": true, "a nonvoter": false} {
		bubble.Run(t, name, func(t *testing.T) {
			nodes, leader := startStableCluster(t, 4)
			victim := followerOf(nodes, leader)
			if !hasVote {
				require.NoError(t, leader.c.Demote(within(t, 5*time.Second), victim.id, withForce))
			}
			time.Sleep(2 * reportInterval)

			victim.stop()
			requireNotYetAVoter(t, victim.id, "", otherNodes(nodes, victim)...)
			time.Sleep(2 * reportFresh)
			requireNotYetAVoter(t, victim.id, "", otherNodes(nodes, victim)...)

			victim.start()
			awaitPromotion(t, leader, victim.id)
		})
	}
}

func TestAPromotionIsNotDoneWhileItsVoterIsInDoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		victim := followerOf(nodes, leader)

		// No report has told the leader yet.
		raiseDoubtWithBarrier(t, victim, 0, replica.Position{Index: 1 << 40, Term: 1 << 40})
		requireNotYetAVoter(t, victim.id, "in doubt", nodes...)

		require.NoError(t, victim.c.replica.Doubt.End())
		awaitPromotion(t, leader, victim.id)
	})
}

func TestAPromotionIsNotDoneWhileItsVoterRunsOnAnEmptyDisk(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		h := startReplacingCluster(t, 3)
		h.commitAndSync()
		leader, victim := h.leader(), h.follower()

		victim.loseDisk()
		requireNotYetAVoter(t, victim.id, "", leader)
		h.awaitLeaderKnows(victim)
		requireNotYetAVoter(t, victim.id, "", leader)

		h.requireReplacementFinishes(victim)
		awaitPromotion(t, leader, victim.id)
	})
}

func TestAPromotionOfTheOnlyVoterIsDone(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		_, leader := startStableCluster(t, 1)
		require.NoError(t, leader.c.Promote(within(t, time.Second), leader.id))
	})
}

func TestAPromotionDoesNotBringBackARemovedNode(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 4)
		victim := followerOf(nodes, leader)
		victim.stop()
		remove(t, leader, victim)

		for _, n := range otherNodes(nodes, victim) {
			err := n.c.Promote(within(t, 5*time.Second), victim.id)
			require.ErrorContains(t, err, "as a nonvoter first")
			require.ErrorIs(t, err, ErrRejected)
			require.NotErrorIs(t, err, ErrNotYet)
			require.NotErrorIs(t, err, ErrNoSuchMember, "the API would join it")
		}
	})
}

// The next leader may drop a change that only this leader's log holds.
func TestAnUncommittedChangeIsNotReportedAsDone(t *testing.T) {
	t.Parallel()
	for _, change := range []string{"promote", "demote"} {
		bubble.Run(t, change, func(t *testing.T) {
			nodes, leader := startStableCluster(t, 4)
			subject := followerOf(nodes, leader)
			if change == "promote" {
				require.NoError(t, leader.c.Demote(within(t, 5*time.Second), subject.id, withForce))
			}
			time.Sleep(2 * reportInterval)

			// The followers still respond to heartbeats, but take long to store the change.
			for _, n := range otherNodes(nodes, leader) {
				n.log.fsync.Store(int64(500 * time.Millisecond))
			}
			done, ctx := make(chan error, 1), within(t, 5*time.Second)
			go func() { done <- leader.c.change(ctx, memberChange{changeNames[change], subject.id, withForce}) }()
			time.Sleep(100 * time.Millisecond)

			noop, _, err := leader.c.ChangeIsNoop(t.Context(), change, subject.id, withForce)
			require.True(t, noop)
			require.ErrorIs(t, err, ErrNotYet)
			require.ErrorContains(t, err, "not committed")

			require.NoError(t, <-done)
		})
	}
}
