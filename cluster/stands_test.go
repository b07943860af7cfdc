package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// F04: a request for a change that is already in effect gets the same answer as the change, from any node. Nothing is
// written.
func TestF04RepeatedMembershipChangeSucceedsWithoutAnEntry(t *testing.T) {
	t.Parallel()
	nodes, leader := startCalm(t, 3)
	leader.propose(t, "a")
	follower := followerOf(nodes, leader)
	awaitSame(t, nodes...)
	eventually(t, 5*time.Second, func() bool { return follower.c.Leader() == leader.id }, "the follower knows the leader")
	before, _ := leader.log.LastIndex()
	for _, n := range []*testNode{leader, follower} {
		for _, x := range []struct {
			change, id, answer string
			stands             bool
		}{
			{"join", follower.id, "is a member already", true},
			{"promote", follower.id, "is a voter already", true},
			{"remove", "n9", "is not a member", true},
			{"transfer", leader.id, "", true},
			{"transfer", follower.id, "", false},
			{"transfer", "", "", false},
			{"demote", follower.id, "", false},
			{"remove", follower.id, "", false},
		} {
			stands, err := n.c.Stands(t.Context(), x.change, x.id)
			require.Equal(t, x.stands, stands, "%s %s on %s", x.change, x.id, n.id)
			if x.answer == "" {
				require.NoError(t, err)
				continue
			}
			require.ErrorIs(t, err, ErrRefused)
			require.ErrorContains(t, err, x.answer)
		}
	}
	after, _ := leader.log.LastIndex()
	require.Equal(t, before, after)

	require.NoError(t, leader.c.Demote(within(t, 5*time.Second), follower.id, true))
	stands, err := leader.c.Stands(t.Context(), "demote", follower.id)
	require.True(t, stands)
	require.ErrorContains(t, err, "has no vote")
	stands, _ = leader.c.Stands(t.Context(), "promote", follower.id)
	require.False(t, stands)
}
