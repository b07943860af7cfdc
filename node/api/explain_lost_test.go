package api

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// A lost entry has an unknown number of events. Counting across it would show the state of another delivery.
func TestAScanNumbersNothingAcrossAnEntryThatIsLost(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Dedup.Window = 0 })
	s.Send("orders", "", "")
	index := s.Send("orders", "", "").Index
	s.Send("orders", "", "")
	require.NoError(t, s.Log.StoreLogs([]*raft.Log{logread.LostEntry(index, 1)}))
	require.Equal(t, command.OK, s.Report(em, outcome(delivery.Delivered, 1, s.Now()), outcome(delivery.Delivered, 2, s.Now())))

	var out apitype.Explained
	s.get("/v1/events/made").ok(&out)
	require.True(t, out.Incomplete, "there are others, of which nobody knows the number")
	require.Len(t, out.Events, 2)
	for _, e := range out.Events {
		require.Equal(t, "pending", e.Deliveries[0].State)
		require.Contains(t, e.Deliveries[0].Next, fmt.Sprintf("entry %d is lost", index), "its owner cannot send it either")
		require.Empty(t, e.Deliveries[0].BatchID)
	}
}
