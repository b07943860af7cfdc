package explain

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

func TestManyDoesNotReportAnEventInALostEntryAsAbsent(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Dedup.Window = 0 })
	index := s.Send("orders", "").Index
	require.NoError(t, s.Log.StoreLogs([]*raft.Log{logread.LostEntry(index, 1)}))

	_, err := s.search("made")
	require.ErrorIs(t, err, ErrUnfinished)

	all, nextUntil, err := s.service.Many(t.Context(), ManyQuery{ChannelIndex: em.ChannelIndex, IDs: []string{"made"}})
	require.NoError(t, err)
	require.Zero(t, nextUntil)
	require.Equal(t, []apitype.EventsWithID{{ID: "made", Events: []apitype.ExplainedEvent{}, Incomplete: true}}, all)
}
