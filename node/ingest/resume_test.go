package ingest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
)

func TestAfterARestoreThePreviousOffsetDecidesInsteadOfTheNumberOfEvents(t *testing.T) {
	stored := offsetAt("s", "p", 500, 5, false)
	for name, c := range map[string]struct {
		previous event.SourceOffset
		next     *event.Offset
		moves    bool
	}{
		"blank lines":           {stored.SourceOffset, offsetAt("s", "p", 900, 30, false), true},
		"the rest of a line":    {stored.SourceOffset, offsetAt("s", "p", 900, 5, false), true},
		"an overlap":            {event.SourceOffset{}, offsetAt("s", "p", 900, 30, false), true},
		"a new partition":       {event.SourceOffset{}, offsetAt("s", "q", 900, 30, false), true},
		"a lost part of a line": {event.SourceOffset{Position: 600, Record: 6}, offsetAt("s", "p", 900, 6, false), false},
		"a lost partition":      {event.SourceOffset{Position: 600, Record: 1}, offsetAt("s", "q", 900, 1, false), false},
	} {
		s, bed, ch := newService(t)
		_, err := s.accept(t.Context(), ch, Progress{Offset: stored}, nil)
		require.NoError(t, err)
		bed.Commit(fsm.GuardOffsets(bed.Now().UnixNano())...)

		receipt, err := s.accept(t.Context(), ch, Progress{Offset: c.next, Previous: &c.previous}, oneEvent)
		require.NoError(t, err, name)
		require.EqualValues(t, 1, receipt.Accepted, name)

		now, _ := bed.Machine.Offset(ch.Name, "s", c.next.Partition)
		require.Equal(t, c.moves, now == c.next.SourceOffset, name)
		require.Equal(t, c.moves, len(bed.Machine.HeldOffsets(ch.Name)) == 0, name)
	}
}

func TestRepeatingAGuardedOffsetWithoutEventsEndsItsGuard(t *testing.T) {
	s, bed, ch := newService(t)
	stored := Progress{Offset: offsetAt("s", "p", 500, 5, false)}
	_, err := s.accept(t.Context(), ch, stored, nil)
	require.NoError(t, err)
	bed.Commit(fsm.GuardOffsets(bed.Now().UnixNano())...)

	_, err = s.accept(t.Context(), ch, stored, nil)
	require.NoError(t, err)
	require.False(t, bed.Machine.OffsetGuarded(ch.Name, "s", "p"))
}
