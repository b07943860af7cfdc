package emit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// spend accepts n events, starts a Run, and uses up the only attempt of those that it offers.
func (q *queueHarness) spend(n int, edits ...func(*Delivery)) {
	q.cfg.Emitter.Retry.MaxAttempts = 1
	q.put(n, edits...)
	q.run()
	q.receive(n, 100*time.Millisecond)
	q.pass(200 * time.Millisecond)
}

var spentLeaseReason = delivery.LeaseEnded(delivery.LeaseBegun("ann", 100*time.Millisecond))

func TestTheDeadLetterOfAQueueTellsOfTheReceivesUnderAllOwners(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Retry.MaxAttempts = 2
		q.put(1)
		q.run()
		q.gives(1)
		q.run()
		q.pass(time.Minute)
		q.gives(1)
		q.pass(time.Minute + time.Second)
		require.Equal(t, []string{"failed 1-1", "failed 1-1", "fsync 1", "dead 1-1"}, q.events())
		l, reason, second := q.letters[0], delivery.LeaseEnded(delivery.LeaseBegun("ann", time.Minute)), q.began.Add(time.Minute)
		require.Equal(t, []any{"e1", "retry.max_attempts 2 used up", reason, delivery.ClassLease, uint32(2), q.began, second},
			[]any{l.Event.ID, l.Cause, l.Reason, l.Class, l.Attempts, l.FirstFailed, l.LastFailed})
		require.Equal(t, []delivery.Attempt{
			{At: q.began, Class: delivery.ClassLease, Reason: reason}, {At: second, Class: delivery.ClassLease, Reason: reason},
		}, l.History)
		require.Empty(t, q.redriven)
	})
}

func TestAnAtMostOnceQueueCountsAnUnacknowledgedEventAsLost(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Semantics = spec.AtMostOnce
		q.put(1)
		q.run()
		q.receive(1, 100*time.Millisecond)
		q.pass(time.Second)
		q.gives()
		require.Equal(t, []string{"failed 1-1", "lost 1-1"}, q.events())
		require.Equal(t, spentLeaseReason, q.lastOutcome().Reason)
	})
}

func TestARedriveMovesASpentEventUnlessTheOtherQueueIsGone(t *testing.T) {
	for name, c := range map[string]struct {
		order  spec.Order
		err    error
		kind   delivery.Kind
		reason string
	}{
		"moved":                   {spec.OrderNone, nil, delivery.Moved, "to the queue R"},
		"moved instead of parked": {spec.OrderTotal, nil, delivery.Moved, "to the queue R"},
		"dead":                    {spec.OrderNone, ErrNoQueue, delivery.Dead, spentLeaseReason + "; no redrive: no such queue"},
		"parked":                  {spec.OrderTotal, ErrNoQueue, delivery.Failed, spentLeaseReason + "; no redrive: no such queue"},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.Order, q.cfg.Emitter.Queue.Redrive, q.redriveErr = c.order, "R", c.err
			q.spend(1)
			out := q.lastOutcome()
			require.Equal(t, []any{c.kind, c.reason}, []any{out.Kind, out.Reason})
			require.Equal(t, []string{"e1"}, q.redriven)
			require.Nil(t, q.status().LastFailure)
		})
	}
}

func TestAParkedEventNamesTheFailureOfItsRedriveOnceUnderEachOwner(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Order, q.cfg.Emitter.Queue.Redrive, q.redriveErr = spec.OrderTotal, "R", ErrNoQueue
		q.spend(1)

		q.run()
		q.pass(time.Second)

		require.Equal(t, spentLeaseReason+"; no redrive: no such queue", q.lastOutcome().Reason)
	})
}

func TestASpentEventThatCannotLeaveIsTriedEverySecondAndShowsInTheStatus(t *testing.T) {
	for name, errs := range map[string][2]error{"unreadable": {errRejected, nil}, "the other queue is full": {nil, errRejected}} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.Emitter.Queue.Redrive, q.loadErr, q.redriveErr = "R", errs[0], errs[1]
			q.spend(1)
			q.pass(2 * time.Second)
			require.Equal(t, 3, queueField(q, &q.loads))
			s := q.status()
			require.Equal(t, &delivery.Attempt{At: q.began.Add(2100 * time.Millisecond), Class: delivery.ClassTransient, Reason: "rejected"}, s.LastFailure)
			require.Equal(t, 1, s.Retrying)
			q.gives()
			require.Equal(t, LeaseOver, q.acknowledge(1, 1), "a copy may be in the other queue")
			require.Equal(t, LeaseOver, q.change(1, 1, time.Hour))
			q.set(func() { q.loadErr, q.redriveErr = nil, nil })
			q.pass(time.Second)
			require.Equal(t, delivery.Moved, q.kind(1))
			require.Nil(t, q.status().LastFailure)
		})
	}
}

func TestSpentEventsLeaveWithinTheConcurrencyAndTheMemory(t *testing.T) {
	for memory, atOnce := range map[int]int{1 << 20: 4, 2500: 2} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.cfg.MemoryBytes, q.cfg.Emitter.Retry.MaxAttempts, q.loadTakes = memory, 1, time.Second
			q.put(12, queueWeight(1000))
			for i := range uint64(12) {
				q.leasedBefore(1+i, 1, time.Second)
			}
			q.run()
			for round := 1; round <= 3; round++ {
				q.pass(time.Second)
				require.Equal(t, round*atOnce, queueField(q, &q.loads))
			}
			q.halt()
			require.Len(t, q.letters, 3*atOnce, "a Run that stops finishes these, and begins no more")
		})
	}
}

func TestAnEventThatIsDiscardedOnItsWayOutFreesItsKeyAndLeavesNoLetter(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Order, q.cfg.OnKeyFailure, q.loadTakes = spec.OrderTotal, "skip", time.Second
		q.spend(2)
		q.discard(1)
		q.pass(time.Second)
		q.gives(2)
		require.Equal(t, []string{"failed 1-1", "failed 2-2"}, q.events())
	})
}

func TestAQueueThatCannotWriteDeadLettersLeasesNothing(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.write = func() error { return errRejected }
		q.put(1)
		q.spend(1)
		q.gives()
		q.set(func() { q.write = nil })
		q.pass(time.Second)
		q.gives(2)
	})
}

func TestAPausedQueueKeepsASpentEventSoThatMoreAttemptsCanBeAllowed(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.cfg.Paused = true
		q.leasedBefore(1, 1, 0)
		q.spend(1)
		q.cfg.Paused, q.cfg.Emitter.Retry.MaxAttempts = false, 2
		q.run()
		q.gives(1)
	})
}

func TestAParkedEventBlocksItsKeyInAQueueUntilAnOperatorActs(t *testing.T) {
	retry := func(q *queueHarness, want ReplayState) {
		require.Equal(q.t, want, q.control.Retry(q.patience(), 1).State)
	}
	for name, c := range map[string]struct {
		action func(*queueHarness)
		next   uint64
	}{
		"retry":                    {func(q *queueHarness) { retry(q, ReplayDelivered); retry(q, ReplayNotDelivered) }, 1},
		"retry, then a new owner":  {func(q *queueHarness) { retry(q, ReplayDelivered); q.run() }, 1},
		"a new owner, then retry":  {func(q *queueHarness) { q.run(); q.gives(); retry(q, ReplayDelivered) }, 1},
		"retry of all":             {func(q *queueHarness) { _, _, _ = q.control.RetryAll(q.t.Context()) }, 1},
		"more attempts":            {func(q *queueHarness) { q.cfg.Emitter.Retry.MaxAttempts++; q.run() }, 1},
		"discard":                  {func(q *queueHarness) { q.discard(1) }, 2},
		"retry just after discard": {func(q *queueHarness) { q.discard(1); retry(q, ReplayResolved) }, 2},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			requireParked := func(seq uint64) {
				q.pass(2 * time.Minute)
				q.gives()
				out := q.lastOutcome()
				require.Equal(t, []any{true, queuePosition(seq), uint32(0)}, []any{out.Parked, out.Head, out.Attempts})
			}
			q.cfg.Order = spec.OrderKey
			q.spend(2, queueKey(7))
			requireParked(1)
			require.Equal(t, LeaseOver, q.acknowledge(1, 1))
			c.action(q)
			q.pass(time.Second)
			require.Equal(t, c.next != 1, q.lastOutcome().Parked, "the state learns that the event is on offer")
			q.gives(c.next)
			requireParked(c.next)
			require.Empty(t, q.letters)
		})
	}
}
