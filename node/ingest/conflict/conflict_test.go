package conflict

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestCounterForgetsOnlyTheOriginsThatAreGone(t *testing.T) {
	const kept, gone, added = 1, 2, 3
	c := NewCounter("dropped", func(origin uint64) bool { return origin != gone })

	for _, origin := range []uint64{kept, gone, added} {
		c.Note(origin, []command.Dup{{Conflict: true}, {}}, slog.New(slog.DiscardHandler))
	}

	require.Len(t, c.mu.byOrigin, 2)
	require.EqualValues(t, 1, c.Total(kept))
	require.EqualValues(t, 1, c.Total(added))
}
