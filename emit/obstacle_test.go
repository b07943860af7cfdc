package emit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

const filterError = delivery.FilterFailed + "no such overload"

// setObstacle makes later reads find that the filter fails for the batch that begins at first, or that it no longer does.
func (w *harness) setObstacle(first uint64, exists bool) {
	w.locked(func() {
		prior := w.prior[first]
		prior.Obstacle = Obstacle{}
		if exists {
			prior.Obstacle.Add(delivery.CauseTransform, filterError)
		}
		w.prior[first] = prior
	})
}

func (w *harness) priorOf(first uint64) (p Prior) {
	w.locked(func() { p = w.prior[first] })
	return p
}

func parkingConfig(order spec.Order) Config {
	cfg := config()
	cfg.Order = order
	cfg.OnKeyFailure = "park"
	cfg.ParksPoison = true
	return cfg
}

func TestABatchWithAnObstacleHoldsItsKeysUntilTheSpecIsCorrected(t *testing.T) {
	for order, passing := range map[spec.Order][]string{spec.OrderKey: {"c4"}, spec.OrderTotal: nil} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addBatchWithKeys(5, 6)
			w.addEventWithKey(6)
			w.addEventWithKey(7)
			w.setObstacle(1, true)

			cfg := parkingConfig(order)
			cfg.Emitter.Retry.Backoff.Max = spec.Duration(time.Hour)
			w.control = NewControl()
			stop := w.start(cfg)
			time.Sleep(time.Second)

			parked := w.priorOf(1)
			require.True(t, parked.Parked)
			require.Equal(t, delivery.NothingSent+filterError, parked.Reason)

			// An operator's retry parks it again.
			require.Equal(t, ReplayFailed, w.control.Retry(t.Context(), 1).State)
			time.Sleep(time.Second)
			require.True(t, w.priorOf(1).Parked)
			require.True(t, w.priorOf(1).LastFailed.After(parked.LastFailed))
			require.Equal(t, passing, w.sentIDs())
			stopCleanly(t, stop)

			// The next Run doesn't wait for the backoff.
			w.setObstacle(1, false)
			w.control = NewControl()
			stop = w.start(cfg)
			time.Sleep(time.Second)
			stopCleanly(t, stop)

			require.Equal(t, []string{"c1", "c3"}, w.sentIDs()[len(passing):][:2])
			require.Zero(t, w.pending())
		})
	}
}

func TestPoisonFromASinkParksLikeARejection(t *testing.T) {
	poison := sink.Failure{Class: delivery.ClassPoison, Reason: "too large"}
	heldBack := sink.Failure{Class: delivery.ClassTransient, Reason: "held back"}

	for name, response := range map[string]Result{
		"of a whole batch": {Class: poison.Class, Reason: poison.Reason},
		"of one event":     {Class: poison.Class, Failures: map[uint64]sink.Failure{2: poison, 3: heldBack}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				w.addBatchWithKeys(5, 5, 5)
				w.addEventWithKey(5)
				w.deliver = func(_ context.Context, b *Batch) Result {
					if b.First == 1 && b.Parks {
						return response
					}
					return Result{OK: true}
				}

				cfg := parkingConfig(spec.OrderKey)
				for range 2 {
					stop := w.start(cfg)
					time.Sleep(time.Hour)
					stopCleanly(t, stop)
				}
				require.Equal(t, []string{"c1"}, w.sentIDs())
				require.True(t, w.priorOf(1).Parked)
				require.Equal(t, stillPending, w.outcomeOf(2))

				// skip is the way out, and needs no further attempt.
				cfg.OnKeyFailure = "skip"
				cfg.ParksPoison = false
				stop := w.start(cfg)
				time.Sleep(time.Second)
				stopCleanly(t, stop)
				require.Equal(t, []string{"c1", "c4"}, w.sentIDs())
				require.Equal(t, delivery.Poison, w.outcomeOf(2))
			})
		})
	}
}

func TestAQueueParksAnEventWithAnObstacleWithoutAReceive(t *testing.T) {
	for name, c := range map[string]struct {
		action func(*queueHarness)
		next   uint64 // the event that the queue offers afterwards
	}{
		"a corrected spec": {next: 1, action: func(q *queueHarness) {
			q.setObstacle(1, false)
			q.startNewRun()
			q.advance(time.Second)
			require.False(q.t, q.priorOf(1).Parked)
		}},
		"a discard": {next: 2, action: func(q *queueHarness) { q.discard(1) }},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.Order = spec.OrderKey
			q.cfg.OnKeyFailure = "park"
			q.cfg.Emitter.Retry.MaxAttempts = 1
			q.putEvents(2, withKey(5))
			q.setObstacle(1, true)
			q.startNewRun()
			q.advance(time.Second)

			q.requireNothingToReceive()
			parked := q.priorOf(1)
			require.True(t, parked.Parked)
			require.Equal(t, filterError, parked.Reason)

			require.Equal(t, ReplayNotSent, q.control.Retry(q.callContext(), 1).State)
			q.advance(time.Second)
			require.True(t, q.priorOf(1).Parked)
			require.True(t, q.priorOf(1).LastFailed.After(parked.LastFailed))
			require.Zero(t, q.priorOf(1).Attempts)

			c.action(q)
			q.advance(2 * time.Second)
			q.requireReceives(c.next)
		})
	}
}
