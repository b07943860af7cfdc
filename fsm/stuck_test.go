package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// failingBatch returns an emitter with two batches of two events, and an outcome that parks the first.
func failingBatch(r *harness) (EmitterInfo, command.Outcome) {
	c := channelOf("c", fileEmitter("out", 2, anySize, spec.Duration(second)))
	c.Order = spec.OrderTotal
	r.putChannel(c)
	sent := r.send("c", "a", "b", "c", "d")
	return r.assignOwner(r.emitter("c", 0)), command.Outcome{
		First:    1,
		Last:     2,
		Kind:     delivery.Failed,
		Attempts: 1,
		At:       r.stamp,
		Class:    delivery.ClassTransient,
		Status:   429,
		Wait:     command.Wait{RetryAfter: 40 * second, Head: positions(sent.Index, 0, 1)[0], Parked: true},
	}
}

// A failed attempt says when to retry and whether its batch is parked. That must survive a restart.
func TestTheWaitIsStored(t *testing.T) {
	r := newHarness(t)
	e, failed := failingBatch(r)
	require.Equal(t, command.OK, r.report(e, failed))
	got, _ := r.reopen().Retry(e.EmitterRef, 1)
	require.Equal(t, failed.Wait, got.Wait)
}

// The time for which an emitter was paused is recorded with each failing batch, so that it does not use up the batch's
// time for retries.
func TestAPauseIsCreditedOnce(t *testing.T) {
	r := newHarness(t)
	e, failed := failingBatch(r)
	failed.Wait = command.Wait{}
	r.report(e, failed)

	// The pause and the resume are both repeated. Twenty seconds lie between the first of each.
	for _, paused := range []bool{true, true, false, false} {
		r.stamp += 10 * second
		r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: paused})
		require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
	}

	got, _ := r.m.Retry(e.EmitterRef, 1)
	require.Equal(t, 20*second, got.Paused)
}

// Paused time does not count against a failing batch's time for retries. Two pauses of ten seconds give it twenty.
func TestTheCreditsOfTwoPausesAddUp(t *testing.T) {
	r := newHarness(t)
	e, failed := failingBatch(r)
	r.report(e, failed)

	for _, paused := range []bool{true, false, true, false} {
		r.stamp += 10 * second
		r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: paused})
	}

	got, _ := r.m.Retry(e.EmitterRef, 1)
	require.Equal(t, 20*second, got.Paused)
}

// A stuck batch has failed and blocks later events of an ordered channel. Although it is still pending, an operator can
// find and discard it like a dead letter.
func TestDiscardResolvesAStuckBatchAndNoOtherPendingOne(t *testing.T) {
	r := newHarness(t)
	e, failed := failingBatch(r)
	r.report(e, failed)

	require.Empty(t, allLetters(r.m))
	l, ok := r.reopen().FindStuck(r.m.DeadLetterID(e.EmitterRef, failed.Wait.Head))
	require.True(t, ok)
	require.Equal(t, 2, l.StuckEvents)
	require.Equal(t, []FailedDelivery{l}, r.m.DeadLetters("", "", StateParked))

	// Event 1 stands for the stuck batch. Event 3 is merely pending, and must stay.
	discard := command.Discard{EmitterRef: e.EmitterRef, Intent: [16]byte{1}, Seqs: []uint64{1, 3}}
	r.apply(command.AuditIntent{ID: discard.Intent, Actor: "ops", Action: "dlq.discard"}, discard, discard)
	r.report(e, failed) // an attempt that was running

	row := r.ledger("c")[0]
	require.EqualValues(t, 2, row.Discarded)
	require.EqualValues(t, 2, row.Pending)
	require.Empty(t, r.reopen().DeadLetters("", "", StateParked))
	require.True(t, r.m.FindLetter(l.ID).Closed)
}

// Failed batches that block an ordered channel are listed like dead letters: in log order, each under its first event.
func TestStuckBatchesComeInPages(t *testing.T) {
	r := newHarness(t)
	e, first := failingBatch(r)
	next := first
	next.First = 3
	next.Last = 4
	next.Wait.Head.Ordinal = 2
	r.report(e, next, first)

	q := LetterQuery{State: StateParked, Limit: 1}
	for _, seq := range []uint64{1, 3} {
		page, after, more := r.m.FailedDeliveryPage(q)
		require.Len(t, page, 1)
		require.Equal(t, seq, page[0].Seq)
		require.Equal(t, seq == 1, more)
		q.After = after
	}
}

// parkEach parks n batches of one event, the newest first.
func parkEach(r *harness, n int) {
	c := channelOf("c", fileEmitter("out", 1, anySize, spec.Duration(second)))
	c.Order = spec.OrderTotal
	r.putChannel(c)
	sent := r.send("c", slices.Repeat([]string{""}, n)...)
	e := r.assignOwner(r.emitter("c", 0))

	for i := n - 1; i >= 0; i-- {
		seq := uint64(i + 1)
		wait := command.Wait{Head: event.Position{Index: sent.Index, Ordinal: uint32(i)}, Parked: true}
		r.report(e, command.Outcome{First: seq, Last: seq, Kind: delivery.Failed, Attempts: 1, At: r.stamp, Class: delivery.ClassTransient, Wait: wait})

		first, _, _ := r.m.FailedDeliveryPage(LetterQuery{WithParked: true, Limit: 1})
		require.Equal(r.t, seq, first[0].Seq)
	}
}

// A list, an export and a job read page by page, so a page that sorted all parked batches would make them quadratic.
func TestAPageOfParkedBatchesCostsNoMoreWhenManyAreParked(t *testing.T) {
	allocations := func(parked int) float64 {
		r := newHarness(t)
		parkEach(r, parked)
		return testing.AllocsPerRun(10, func() { r.m.FailedDeliveryPage(LetterQuery{State: StateParked, Limit: 2}) })
	}
	require.LessOrEqual(t, allocations(500), allocations(4))
}

// A queue's excused receives are as old as level 1, where they count towards the attempts that exhaust a parked batch. Nodes of 0.3.0
// therefore credit it no pause if the operator raises max_attempts only above its other receives.
func TestExcusedAttemptsEarnAParkedBatchTheCreditOfAPauseOnlyFromLevel2(t *testing.T) {
	for level, want := range map[uint64]int64{firstLevel: 0, secondLevel: 10 * second} {
		r := newHarness(t)
		r.apply(command.Feature{Level: level})
		queue := spec.Emitter{Name: "work", Kind: spec.KindQueue, Queue: &spec.Queue{Name: "work"}, Retry: spec.Retry{MaxAttempts: 2}}
		c := channelOf("c", queue)
		c.Order = spec.OrderTotal
		r.putChannel(c)
		sent := r.send("c", "a")
		e := r.assignOwner(r.emitter("c", 0))

		wait := command.Wait{Head: positions(sent.Index, 0, 1)[0], Parked: true, Excused: 2}
		r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Failed, Attempts: 4, At: r.stamp, Class: delivery.ClassTransient, Wait: wait})
		require.Len(t, r.m.DeadLetters("", "", StateParked), 1)

		r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
		c.Emitters[0].Retry.MaxAttempts = 3
		r.putChannel(c)
		r.stamp += 10 * second
		r.apply(command.EmitterPause{EmitterRef: e.EmitterRef})

		got, _ := r.m.Retry(e.EmitterRef, 1)
		require.Equal(t, want, got.Paused, "at level %d", level)
	}
}
