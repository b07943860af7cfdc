package owner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/internal/testbed"
)

// failsForB is a transform that fails only for the event with the id b.
const failsForB = `event.id == "b" ? data.absent : 1`

func transforming(batchEvents int) spec.Emitter {
	e := cutting(batchEvents)
	e.Transform = failsForB
	return e
}

// readPoison reads all batches as a new owner would. It returns the ids of the events, and of those that are poison.
func readPoison(t *testing.T, b *testbed.Bed) (read, poison []string) {
	s := sourceOf(b, 1<<20)
	s.emitter = b.Emitter("orders", "out").Spec
	s.filters = routing.NewWorkers()
	s.transformer = emit.NewTransformer(&s.emitter, emit.ExpressionDeps{})
	s.timetable = emit.NewTimetable(&s.emitter, spec.OrderNone, emit.ExpressionDeps{})

	for _, batch := range walk(t, s, 0) {
		for _, d := range batch.Deliveries {
			read = append(read, d.Event.ID)
			if d.Poison {
				require.True(t, d.ExpressionFailed)
				require.Contains(t, d.Reason, delivery.TransformFailed)
				poison = append(poison, d.Event.ID)
			}
		}
	}
	return read, poison
}

func TestASingleEventBatchBecomesPoisonWithoutAVerdict(t *testing.T) {
	delayed := cutting(1)
	delayed.DeliverAt = `event.id == "b" ? data.absent : null`

	for _, emitter := range []spec.Emitter{transforming(1), delayed} {
		b := testbed.New(t)
		b.Put(orders(emitter))
		owned(b)
		b.Send("orders", "a", "b", "c")
		require.Empty(t, b.Machine.Undecided("n1"), "no log entry is spent on verdicts")

		read, poison := readPoison(t, b)
		require.Equal(t, []string{"a", "b", "c"}, read)
		require.Equal(t, []string{"b"}, poison)
	}
}

func TestASingleEventBatchIsStillCheckedAfterBatchesHaveGrown(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(transforming(1)))
	owned(b)
	b.Send("orders", "a", "b")
	b.Put(orders(transforming(2)))
	b.Send("orders", "c", "d")

	read, poison := readPoison(t, b)
	require.Equal(t, []string{"a", "b"}, read, "the larger batch waits for its verdicts")
	require.Equal(t, []string{"b"}, poison)
}

func TestALargerBatchStillGetsItsVerdictsAfterBatchesHaveShrunk(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(transforming(2)))
	owned(b)
	b.Send("orders", "a", "b")
	b.Put(orders(transforming(1)))
	b.Send("orders", "c")

	read, _ := readPoison(t, b)
	require.Empty(t, read)
	undecided := b.Machine.Undecided("n1")[0]
	require.Equal(t, uint64(1), undecided.First)
	require.Equal(t, uint64(2), undecided.Last)
	require.Equal(t, failsForB, undecided.Transform.Data)

	b.Commit(command.Verdicts{
		Node: "n1",
		Items: []command.VerdictRange{{
			EmitterRef: undecided.EmitterRef,
			Epoch:      undecided.Epoch,
			First:      1,
			Last:       2,
			Selected:   []uint64{1, 2},
			Failed:     []uint64{2},
		}},
	})
	require.Empty(t, b.Machine.Undecided("n1"))

	read, poison := readPoison(t, b)
	require.Equal(t, []string{"a", "b", "c"}, read)
	require.Equal(t, []string{"b"}, poison)
}

func TestALargerBatchIsCheckedAgainstATransformThatComesWithSmallerBatches(t *testing.T) {
	before, after := cutting(2), transforming(1)
	before.Filter, after.Filter = "true", "true"
	b := testbed.New(t)
	b.Put(orders(before))
	owned(b)
	b.Send("orders", "a", "b")
	b.Put(orders(after))

	require.Equal(t, failsForB, b.Machine.Undecided("n1")[0].Transform.Data)
}

func TestASingleEventThatAwaitsItsFilterGetsNoVerdictForANewTransform(t *testing.T) {
	before, after := cutting(1), transforming(1)
	before.Filter, after.Filter = "true", "true"
	b := testbed.New(t)
	b.Put(orders(before))
	owned(b)
	b.Send("orders", "a", "b")
	b.Put(orders(after))

	require.Empty(t, b.Machine.Undecided("n1")[0].Transform.Data)
}

// Such poison says that the event was never sent, which is untrue once its only attempt may have begun.
func TestAnAtMostOnceEventWhoseAttemptWasAnnouncedNeverBecomesPoison(t *testing.T) {
	b := testbed.New(t)
	channel := orders(cutting(1))
	channel.Semantics = spec.AtMostOnce
	b.Put(channel)
	e := owned(b)
	b.Send("orders", "b")
	announcer := &proposer{deps: depsOf(b), info: e}
	require.NoError(t, announcer.Propose(t.Context(), []emit.Outcome{{First: 1, Last: 1, Kind: delivery.Attempted, At: b.Now()}}))

	channel.Emitters[0] = transforming(1)
	channel.Emitters[0].DeliverAt = "data.absent"
	b.Put(channel)

	read, poison := readPoison(t, b)
	require.Equal(t, []string{"b"}, read)
	require.Empty(t, poison)
}
