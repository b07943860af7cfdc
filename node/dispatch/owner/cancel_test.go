package owner

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestAnOwnerThatLagsCatchesUpBeforeItReadsADueEvent(t *testing.T) {
	b := testbed.New(t)
	delaying := cutting(1)
	delaying.Delay = spec.Duration(time.Hour)
	b.Put(orders(delaying))
	e := owned(b)
	b.Send("orders", "cancelled", "kept", "kept too")

	// The cancellation reaches this node's state only when the node catches up.
	catchUps := 0
	s := sourceOf(b, 1<<20)
	s.timetable = emit.NewTimetable(&e.Spec, e.Order, emit.ExpressionDeps{})
	s.now = b.Now
	s.readIndex = func(context.Context) (uint64, error) {
		catchUps++
		index, _ := b.Commit(command.Cancel{EmitterRef: e.EmitterRef, SpecVersion: e.ChannelVersion, Deadline: math.MaxInt64, Seqs: []uint64{1}})
		return index, nil
	}

	early := walk(t, s, 0)
	require.Len(t, early, 3)
	require.True(t, early[0].Cancellable)
	require.Zero(t, catchUps)

	b.Advance(time.Hour)
	due := walk(t, s, 0)
	require.Len(t, due, 2)
	require.Equal(t, "kept", due[0].Deliveries[0].Event.ID)
	require.False(t, due[0].Cancellable)
	require.Equal(t, 1, catchUps, "one round trip serves all events that are due together")
}

func TestAnOwnerWhoseCatchUpHasFailedTriesAgainBeforeItReadsADueEvent(t *testing.T) {
	b := testbed.New(t)
	delaying := cutting(1)
	delaying.Delay = spec.Duration(time.Hour)
	b.Put(orders(delaying))
	e := owned(b)
	b.Send("orders", "perhaps cancelled")
	b.Advance(time.Hour)

	s := sourceOf(b, 1<<20)
	s.timetable = emit.NewTimetable(&e.Spec, e.Order, emit.ExpressionDeps{})
	s.now = b.Now
	s.readIndex = func(context.Context) (uint64, error) { return 0, context.DeadlineExceeded }
	for range 2 {
		_, err := s.Next(t.Context(), 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
}

// A catch-up covers the events that are due by the owner's time. If that time was far ahead, they can be cancelled again
// once it has gone back.
func TestAnOwnerWhoseTimeHasGoneBackCatchesUpAgain(t *testing.T) {
	b := testbed.New(t)
	delaying := cutting(1)
	delaying.Delay = spec.Duration(time.Hour)
	b.Put(orders(delaying))
	e := owned(b)
	b.Send("orders", "perhaps cancelled")

	catchUps := 0
	s := sourceOf(b, 1<<20)
	s.timetable = emit.NewTimetable(&e.Spec, e.Order, emit.ExpressionDeps{})
	s.readIndex = func(context.Context) (uint64, error) {
		catchUps++
		return 0, nil
	}

	s.now = func() time.Time { return b.Now().Add(24 * time.Hour) }
	walk(t, s, 0)
	require.Equal(t, 1, catchUps)

	s.now = b.Now
	require.True(t, walk(t, s, 0)[0].Cancellable)

	b.Advance(time.Hour)
	walk(t, s, 0)
	require.Equal(t, 2, catchUps)
}
