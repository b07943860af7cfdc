package cluster

import (
	"encoding/json"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

func TestARemovalTakesAMembersEmittersAndWaitsForItsRecords(t *testing.T) {
	t.Parallel()

	for _, force := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			var handedOver atomic.Bool
			nodes := newTestNodes(t, 4)
			useLongTimers(nodes)
			for _, n := range nodes {
				n.cfg.HoldsRecords = func(json.RawMessage) bool { return !handedOver.Load() }
				n.cfg.Removed = func(error) {}
			}
			startAll(nodes)
			leader := awaitLeader(t, nodes...)
			time.Sleep(leaveFor)

			id := otherNodes(nodes, leader)[0].cfg.NodeID
			eligible := func() bool {
				owners, _ := leader.c.Owners()
				return slices.ContainsFunc(owners, func(n OwnerNode) bool { return n.ID == id && n.Eligible })
			}

			require.True(t, eligible())
			require.ErrorIs(t, leader.remove(t.Context(), id, false), ErrNotYet)
			require.False(t, eligible())

			time.Sleep(leaveFor)
			require.True(t, eligible(), "nobody asks for its removal any more")

			handedOver.Store(!force)
			require.NoError(t, leader.remove(t.Context(), id, force))
		})
	}
}
