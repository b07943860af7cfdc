package cluster

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/internal/testkit/bubble"
)

// The leader checks each command before it appends it, including those forwarded by a follower of a later version. A
// committed command that cannot be applied would stop every node for good.
func TestLeaderNeverAppendsACommandThatItCannotApply(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		useLongTimers(nodes)
		for _, n := range nodes {
			n.cfg.Check = func(command []byte) error {
				if strings.HasPrefix(string(command), "poison") {
					return errors.New("unknown kind")
				}
				return nil
			}
		}
		startAll(nodes)
		awaitLeader(t, nodes...)

		for _, n := range nodes {
			_, err := n.c.Propose(within(t, 5*time.Second), []byte("poison"))
			var pe *ProposeError
			require.ErrorAs(t, err, &pe)
			require.Equal(t, NotCommitted, pe.Outcome, n.id)
			require.Equal(t, ReasonUnsupported, pe.Reason, n.id)
			require.ErrorContains(t, err, "unknown kind")
			n.propose(t, "after, by "+n.id)
		}

		awaitSameCommands(t, nodes...)
		require.False(t, slices.Contains(nodes[0].sm.commands(), "poison"))
		for _, n := range nodes {
			require.Empty(t, n.fatals, n.id)
		}
	})
}

// The leader's size limit also applies to forwarded commands.
func TestAForwardedCommandThatIsTooLargeIsRejected(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 2)
		follower := followerOf(nodes, leader)

		b, err := follower.c.net.client.Call(within(t, 5*time.Second), peer.LaneBulk, leader.id, methodPropose, make([]byte, MaxCommandBytes+1))
		require.NoError(t, err)

		_, rejected := decodeOutcome(b)
		require.NotNil(t, rejected)
		require.Equal(t, ReasonTooLarge, rejected.Reason)
		require.Equal(t, NotCommitted, rejected.Outcome)
	})
}
