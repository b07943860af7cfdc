package emit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// putAndUseUpAttempts accepts n events, starts a Run, and uses up the only attempt of those that it offers.
func (q *queueHarness) putAndUseUpAttempts(n int, edits ...func(*Delivery)) {
	q.cfg.Emitter.Retry.MaxAttempts = 1
	q.putEvents(n, edits...)
	q.startNewRun()
	q.receiveUpTo(n, 100*time.Millisecond)
	q.advance(200 * time.Millisecond)
}

var spentLeaseReason = delivery.LeaseEnded(delivery.LeaseBegun("ann", 100*time.Millisecond))

func TestTheDeadLetterOfAQueueTellsOfTheReceivesUnderAllOwners(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Retry.MaxAttempts = 2
		q.putEvents(1)

		// Each of two owners leases the event once, and both leases run out.
		q.startNewRun()
		q.requireReceives(1)
		q.startNewRun()
		q.advance(time.Minute)
		q.requireReceives(1)
		q.advance(time.Minute + time.Second)

		// Each lease is committed in advance as a failed attempt.
		require.Equal(t, []string{"failed 1-1", "failed 1-1", "fsync 1", "dead 1-1"}, q.steps())

		l := q.letters[0]
		reason := delivery.LeaseEnded(delivery.LeaseBegun("ann", time.Minute))
		second := q.began.Add(time.Minute)
		require.Equal(t, "e1", l.Event.ID)
		require.Equal(t, "retry.max_attempts 2 used up", l.Cause)
		require.Equal(t, reason, l.Reason)
		require.Equal(t, delivery.ClassLease, l.Class)
		require.Equal(t, uint32(2), l.Attempts)
		require.Equal(t, q.began, l.FirstFailed)
		require.Equal(t, second, l.LastFailed)
		require.Equal(t, []delivery.Attempt{
			{At: q.began, Class: delivery.ClassLease, Reason: reason},
			{At: second, Class: delivery.ClassLease, Reason: reason},
		}, l.History)
		require.Empty(t, q.redriven)
	})
}

func TestAnAtMostOnceQueueCountsAnUnacknowledgedEventAsLost(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Semantics = spec.AtMostOnce
		q.putEvents(1)
		q.startNewRun()

		q.receiveUpTo(1, 100*time.Millisecond)
		q.advance(time.Second)

		q.requireNothingToReceive()
		require.Equal(t, []string{"failed 1-1", "lost 1-1"}, q.steps(), "the lease is committed as a failed attempt")
		require.Equal(t, spentLeaseReason, q.lastOutcome().Reason)
	})
}

// A redrive moves an event that has used up its attempts to another queue. If that queue does not exist, the event becomes a
// dead letter, or in an ordered channel stays pending (parked).
func TestARedriveMovesASpentEventUnlessTheOtherQueueIsGone(t *testing.T) {
	for name, c := range map[string]struct {
		order  spec.Order
		err    error
		kind   delivery.Kind
		reason string
	}{
		"moved":                   {order: spec.OrderNone, kind: delivery.Moved, reason: "to the queue R"},
		"moved instead of parked": {order: spec.OrderTotal, kind: delivery.Moved, reason: "to the queue R"},
		"dead":                    {order: spec.OrderNone, err: ErrNoQueue, kind: delivery.Dead, reason: spentLeaseReason + "; no redrive: no such queue"},
		"parked":                  {order: spec.OrderTotal, err: ErrNoQueue, kind: delivery.Failed, reason: spentLeaseReason + "; no redrive: no such queue"},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.Order = c.order
			q.cfg.Emitter.Queue.Redrive = "R"
			q.redriveErr = c.err

			q.putAndUseUpAttempts(1)

			out := q.lastOutcome()
			require.Equal(t, c.kind, out.Kind)
			require.Equal(t, c.reason, out.Reason)
			require.Equal(t, []string{"e1"}, q.redriven)
			require.Nil(t, q.status().LastFailure)
		})
	}
}

// An event has used up its attempts, and stays pending because the queue that it should move to is gone. The next Run fails
// to move it too, and must not append that error to the reason a second time.
func TestAParkedEventNamesTheFailureOfItsRedriveOnceUnderEachOwner(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Order = spec.OrderTotal
		q.cfg.Emitter.Queue.Redrive = "R"
		q.redriveErr = ErrNoQueue
		q.putAndUseUpAttempts(1)

		q.startNewRun()
		q.advance(time.Second)

		require.Equal(t, spentLeaseReason+"; no redrive: no such queue", q.lastOutcome().Reason)
	})
}

// An event that has used up its attempts should move to the queue R. While that fails, the move is retried every second, and
// workers can neither receive nor acknowledge the event.
func TestASpentEventThatCannotLeaveIsTriedEverySecondAndShowsInTheStatus(t *testing.T) {
	for name, c := range map[string]struct{ loadErr, redriveErr error }{
		"unreadable":              {loadErr: errRejected},
		"the other queue is full": {redriveErr: errRejected},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.Emitter.Queue.Redrive = "R"
			q.loadErr = c.loadErr
			q.redriveErr = c.redriveErr

			// The lease ends at 0.1 s, so the tries are at 0.1, 1.1 and 2.1 s.
			q.putAndUseUpAttempts(1)
			q.advance(2 * time.Second)
			require.Equal(t, 3, readLocked(q, &q.loads))

			s := q.status()
			require.Equal(t, &delivery.Attempt{
				At:     q.began.Add(2100 * time.Millisecond),
				Class:  delivery.ClassTransient,
				Reason: "rejected",
			}, s.LastFailure)
			require.Equal(t, 1, s.Retrying)

			q.requireNothingToReceive()
			require.Equal(t, LeaseOver, q.acknowledge(1), "a copy may be in the other queue")
			require.Equal(t, LeaseOver, q.changeLease(1, time.Hour))

			q.locked(func() {
				q.loadErr = nil
				q.redriveErr = nil
			})
			q.advance(time.Second)
			require.Equal(t, delivery.Moved, q.outcomeOf(1))
			require.Nil(t, q.status().LastFailure)
		})
	}
}

// Twelve events use up their attempts at the same moment, and each must be loaded to become a dead letter. The concurrency
// and the memory limit bound how many are loaded at once.
func TestSpentEventsLeaveWithinTheConcurrencyAndTheMemory(t *testing.T) {
	// With ample memory the four slots are the limit, and 2500 bytes hold two events.
	for memory, atOnce := range map[int]int{1 << 20: 4, 2500: 2} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.cfg.MemoryBytes = memory
			q.cfg.Emitter.Retry.MaxAttempts = 1
			q.loadTakes = time.Second
			q.putEvents(12, withWeight(1000))
			for i := range uint64(12) {
				q.leasedByEarlierOwner(Receipt{Seq: 1 + i, Attempt: 1}, time.Second)
			}

			q.startNewRun()
			for round := 1; round <= 3; round++ {
				q.advance(time.Second)
				require.Equal(t, round*atOnce, readLocked(q, &q.loads))
			}

			q.stopRun()
			require.Len(t, q.letters, 3*atOnce, "a Run that stops finishes these, and begins no more")
		})
	}
}

func TestAnEventThatIsDiscardedOnItsWayOutFreesItsKeyAndLeavesNoLetter(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Order = spec.OrderTotal
		q.cfg.OnKeyFailure = "skip"
		q.loadTakes = time.Second
		q.putAndUseUpAttempts(2)

		// Event 1 is discarded while it is being loaded for its dead letter.
		q.discard(1)
		q.advance(time.Second)

		q.requireReceives(2)
		require.Equal(t, []string{"failed 1-1", "failed 2-2"}, q.steps(), "only the two leases were committed")
	})
}

func TestAQueueThatCannotWriteDeadLettersLeasesNothing(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.write = func() error { return errRejected }

		// Of two events, the first uses up its attempt, and its dead letter blocks the second.
		q.putEvents(1)
		q.putAndUseUpAttempts(1)
		q.requireNothingToReceive()

		q.locked(func() { q.write = nil })
		q.advance(time.Second)
		q.requireReceives(2)
	})
}

// While a queue is paused, an event that has used up its attempts does not become a dead letter. An operator can thus raise
// max_attempts and have it offered again.
func TestAPausedQueueKeepsASpentEventSoThatMoreAttemptsCanBeAllowed(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.cfg.Paused = true
		q.leasedByEarlierOwner(Receipt{Seq: 1, Attempt: 1}, 0)
		q.putAndUseUpAttempts(1)

		q.cfg.Paused = false
		q.cfg.Emitter.Retry.MaxAttempts = 2
		q.startNewRun()
		q.requireReceives(1)
	})
}

// In an ordered queue, an event that has used up its attempts is parked: it stays pending, and nothing of its key is
// offered. Each case is one way for an operator to end that.
func TestAParkedEventBlocksItsKeyInAQueueUntilAnOperatorActs(t *testing.T) {
	// For a queue, ReplayDelivered means that the event is offered once more.
	requireRetryReturns := func(q *queueHarness, want ReplayState) {
		require.Equal(q.t, want, q.control.Retry(q.callContext(), 1).State)
	}

	for name, c := range map[string]struct {
		action func(*queueHarness)
		next   uint64 // the event that the queue offers afterwards
	}{
		"retry": {
			action: func(q *queueHarness) {
				requireRetryReturns(q, ReplayDelivered)
				requireRetryReturns(q, ReplayNotSent) // It is no longer parked.
			},
			next: 1,
		},
		"retry, then a new owner": {
			action: func(q *queueHarness) {
				requireRetryReturns(q, ReplayDelivered)
				q.startNewRun()
			},
			next: 1,
		},
		"a new owner, then retry": {
			action: func(q *queueHarness) {
				q.startNewRun()
				q.requireNothingToReceive()
				requireRetryReturns(q, ReplayDelivered)
			},
			next: 1,
		},
		"retry of all": {action: func(q *queueHarness) { _, _, _ = q.control.RetryAll(q.t.Context()) }, next: 1},
		"more attempts": {
			action: func(q *queueHarness) {
				q.cfg.Emitter.Retry.MaxAttempts++
				q.startNewRun()
			},
			next: 1,
		},
		"discard": {action: func(q *queueHarness) { q.discard(1) }, next: 2},
		"retry just after discard": {
			action: func(q *queueHarness) {
				q.discard(1)
				requireRetryReturns(q, ReplayResolved)
			},
			next: 2,
		},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			requireParked := func(seq uint64) {
				q.advance(2 * time.Minute)
				q.requireNothingToReceive()
				out := q.lastOutcome()
				require.True(t, out.Parked)
				require.Equal(t, queuePosition(seq), out.Head)
				require.Zero(t, out.Attempts, "parking is not an attempt")
			}

			q.cfg.Order = spec.OrderKey
			q.putAndUseUpAttempts(2, withKey(7))
			requireParked(1)
			require.Equal(t, LeaseOver, q.acknowledge(1))

			c.action(q)
			q.advance(time.Second)
			unparked := !q.lastOutcome().Parked
			require.Equal(t, c.next == 1, unparked, "offering event 1 again must be committed")

			// That event is not acknowledged either, so it is parked in turn.
			q.requireReceives(c.next)
			requireParked(c.next)
			require.Empty(t, q.letters)
		})
	}
}
