package emit

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestFailingKeyBlocksOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		down := true
		w.deliver = func(_ context.Context, c *Batch) Result {
			w.mu.Lock()
			defer w.mu.Unlock()
			if down && c.Deliveries[0].OrderKey == 1 {
				return transientFailure()
			}
			return Result{OK: true}
		}

		cfg := config()
		cfg.Order = spec.OrderKey
		for i := range 30 {
			w.addEventWithKey(uint64(i%3) + 1)
		}

		stop := w.start(cfg)
		time.Sleep(20 * time.Second)

		// Every third event has the failing key 1.
		for seq := uint64(1); seq <= 30; seq++ {
			if seq%3 == 1 {
				require.Equal(t, stillPending, w.outcomeOf(seq), "seq %d waits behind its key", seq)
				continue
			}
			require.Equal(t, delivery.Delivered, w.outcomeOf(seq), "seq %d", seq)
		}
		require.Len(t, w.sendTimesOf("c4"), 0)

		w.locked(func() { down = false })
		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(28))
	})
}

func TestEventsWithoutAKeyWaitForNoOtherEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			if c.First == 1 {
				return transientFailure()
			}
			return Result{OK: true}
		}

		cfg := config()
		cfg.Order = spec.OrderKey
		w.addEvents(2)

		w.runAndStop(cfg, time.Second)

		require.Equal(t, delivery.Delivered, w.outcomeOf(2))
	})
}

func TestBatchOfSeveralKeysWaitsForAllOfThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			time.Sleep(time.Second)
			return Result{OK: true}
		}
		cfg := config()
		cfg.Order = spec.OrderKey
		w.addBatchWithKeys(1, 2) // c1
		w.addEventWithKey(3)     // c3
		w.addBatchWithKeys(2, 3) // c4: behind c1 and c3
		w.addEventWithKey(1)     // c6: behind c1
		w.addEventWithKey(3)     // c7: behind c4

		w.runAndStop(cfg, 10*time.Second)

		// Each attempt takes a second, so its start shows how many others it has waited for.
		starts := map[string]int{}
		for _, s := range w.sends {
			starts[s.id] = int(s.at.Round(time.Second) / time.Second)
		}
		require.Equal(t, map[string]int{"c1": 0, "c3": 0, "c4": 1, "c6": 1, "c7": 2}, starts)
	})
}

func TestNoInversionUnderRetryInOrderedModes(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderTotal, spec.OrderKey} {
		for _, concurrency := range []int{1, 16} {
			t.Run(fmt.Sprint(order, concurrency), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newHarness(t)

					// Every 50th event fails once.
					failed := map[string]bool{}
					w.deliver = func(_ context.Context, c *Batch) Result {
						w.mu.Lock()
						defer w.mu.Unlock()
						if c.First%50 == 0 && !failed[c.ID] {
							failed[c.ID] = true
							return transientFailure()
						}
						return Result{OK: true}
					}

					cfg := config()
					cfg.Order = order
					cfg.Emitter.Concurrency = concurrency
					for i := range 1000 {
						w.addEventWithKey(uint64(i%7) + 1)
					}

					w.runAndStop(cfg, 5*time.Minute)

					last := map[uint64]uint64{}
					for _, s := range w.sends {
						lane := uint64(0)
						if order == spec.OrderKey {
							lane = (s.seqs[0] - 1) % 7
						}
						require.GreaterOrEqual(t, s.seqs[0], last[lane], "inversion in lane %d", lane)
						last[lane] = s.seqs[0]
					}
					require.Equal(t, delivery.Delivered, w.outcomeOf(1000))
				})
			})
		}
	}
}

// With on_key_failure "skip", a rejected event becomes a dead letter and its key moves on. The next event must wait until
// the dead letter is on disk and its outcome is committed.
func TestKeyIsSkippedOnlyAfterItsDeadLetterIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			if c.First == 1 {
				return Result{Class: delivery.ClassPermanent, Status: 400}
			}
			return Result{OK: true}
		}

		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.OnKeyFailure = "skip"
		w.addEventWithKey(5)
		w.addEventWithKey(5)

		w.runAndStop(cfg, time.Second)

		require.Equal(t, []string{"send c1", "fsync 1", "dead 1-1", "send c2", "delivered 2-2"}, w.steps())
	})
}

// With on_key_failure "park", an event that fails permanently stays pending and blocks its key, instead of becoming a dead
// letter.
func TestParkedKeyRetriesAtTheSlowestPaceAndResumesAfterARepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)

		// A failed transform has sent nothing, so it is retried while it is parked, even beyond max_retries.
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Cause: delivery.CauseTransform, Unsent: true})
		cfg := config()
		cfg.Emitter.Retry.MaxAttempts = 1
		cfg.Order = spec.OrderKey
		cfg.OnKeyFailure = "park"
		w.addEventWithKey(5)
		w.addEventWithKey(5)

		stop := w.start(cfg)
		time.Sleep(10*time.Minute + time.Second)
		require.Len(t, w.sendTimesOf("c1"), 11, "the first attempt, and then one per minute, which is backoff.max")
		require.Empty(t, w.sendTimesOf("c2"))

		w.locked(func() {
			require.Empty(t, w.letters)
			w.deliver = alwaysRespond(Result{OK: true})
		})
		time.Sleep(2 * time.Minute)
		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(2))
	})
}

// The Run crashes 30 times, and each new one resends what was not committed. The first arrivals of each key must still be in
// order.
func TestOrderHoldsThroughCrashesOfTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rng := newDice(1, 2)
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			w.mu.Lock()
			fail := rng.roll(4) == 0
			pause := time.Duration(rng.roll(50)) * time.Millisecond
			w.mu.Unlock()
			time.Sleep(pause)
			if fail {
				return transientFailure()
			}
			return Result{OK: true}
		}

		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.OnKeyFailure = "skip"
		cfg.Emitter.Retry.MaxAttempts = 3
		cfg.Grace = time.Millisecond
		for i := range 120 {
			w.addEventWithKey(uint64(i%4) + 1)
		}

		for range 30 {
			w.locked(func() { w.propose = nil })
			stop := w.start(cfg)
			time.Sleep(time.Duration(rng.roll(3000)) * time.Millisecond)
			w.locked(func() { w.propose = func([]Outcome) error { return ErrStaleEpoch } }) // nothing more is committed: a crash
			time.Sleep(time.Duration(rng.roll(200)) * time.Millisecond)
			_ = stop()
		}

		// A last Run finishes the backlog.
		w.locked(func() { w.propose = nil })
		w.runAndStop(cfg, time.Hour)

		last := map[uint64]uint64{}
		for _, id := range firstArrivals(w.sentIDs()) {
			var seq uint64
			_, err := fmt.Sscanf(id, "c%d", &seq)
			require.NoError(t, err)
			key := (seq - 1) % 4
			require.Greater(t, seq, last[key], "first arrival of %s out of order", id)
			last[key] = seq
		}

		for seq := uint64(1); seq <= 120; seq++ {
			require.Contains(t, []delivery.Kind{delivery.Delivered, delivery.Dead}, w.outcomeOf(seq))
		}
	})
}

// A lane is a queue of batches that must be sent in order. leave removes one, and returns the batches that have thereby
// reached the front.
func TestABatchThatLeavesFromTheMiddleOfALaneFreesNoOther(t *testing.T) {
	l := newLanes(spec.OrderTotal)
	all := []*trackedBatch{{first: 1}, {first: 2}, {first: 3}}
	for _, batch := range all {
		l.enter(batch)
	}

	require.Empty(t, l.leave(all[1]))
	require.Equal(t, all[2:], l.leave(all[0]))
}
