package emit

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// withRejectedEvent runs an emitter that has parked the event 1 after a 402. The event 2 waits behind it. restart begins a
// new Run with the current cfg.
func withRejectedEvent(t *testing.T, test func(t *testing.T, w *harness, cfg *Config, restart func())) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEventWithKey(5)
		w.addEventWithKey(5)
		w.deliver = func(_ context.Context, b *Batch) Result {
			if b.First == 1 {
				return Result{Class: delivery.ClassPermanent, Status: 402, Reason: "declined"}
			}
			return Result{OK: true}
		}

		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.OnKeyFailure = "park"
		cfg.Resolved = func(first, _ uint64) bool { return w.outcomeOf(first) != stillPending }
		w.control = NewControl()
		stop := w.start(cfg)
		defer func() { stopCleanly(t, stop) }()
		time.Sleep(time.Second)

		test(t, w, &cfg, func() {
			stopCleanly(t, stop)
			w.control = NewControl()
			stop = w.start(cfg)
		})
	})
}

// The destination has permanently rejected event 1, which stays pending and blocks its key. Only an operator may send it
// again, so neither time nor a restart does.
func TestARejectedEventIsNotResentEvenByTheNextRun(t *testing.T) {
	withRejectedEvent(t, func(t *testing.T, w *harness, _ *Config, restart func()) {
		time.Sleep(time.Hour)
		restart()
		time.Sleep(time.Hour)
		require.Equal(t, []string{"c1"}, w.sentIDs())

		status, err := w.control.Status(t.Context())
		require.NoError(t, err)
		require.Zero(t, status.NextAttempt)
		require.Zero(t, status.Retrying)
	})
}

// The destination has permanently rejected event 1, which stays pending. Retry and RetryAll each send it exactly once more.
func TestARejectedEventIsResentOnceForEachRequestOfAnOperator(t *testing.T) {
	withRejectedEvent(t, func(t *testing.T, w *harness, _ *Config, _ func()) {
		require.Equal(t, ReplayFailed, w.control.Retry(t.Context(), 1).State)
		time.Sleep(time.Hour)
		require.Len(t, w.sendTimesOf("c1"), 2)

		stuck, _, err := w.control.RetryAll(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, stuck)
		time.Sleep(time.Second)

		// A successful retry of another event ends all waits, but releases no rejected event.
		w.inLoop(func(r *runner) { r.push().hurryRest(time.Now()) })
		time.Sleep(time.Hour)
		require.Len(t, w.sendTimesOf("c1"), 3)
	})
}

// An event that was rejected under an earlier Run is sent again only at an operator's request. RetryAll covers it even if
// this Run reads the event only afterwards.
func TestARetryOfTheEmitterCoversRejectedEventsThatAreNotReadYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.OnKeyFailure = "park"
		w.prior[1] = Prior{Attempts: 1, Class: delivery.ClassPermanent, Parked: true, FirstFailed: time.Now(), LastFailed: time.Now()}
		w.control = NewControl()
		stop := w.start(cfg)
		time.Sleep(time.Second)

		_, _, err := w.control.RetryAll(t.Context())
		require.NoError(t, err)
		w.addEventWithKey(5)
		time.Sleep(time.Second)

		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(1))
	})
}

func TestARejectedEventFreesItsKeyWhenItIsDiscarded(t *testing.T) {
	withRejectedEvent(t, func(t *testing.T, w *harness, _ *Config, _ func()) {
		w.locked(func() { w.resolved[1] = delivery.Discarded })
		time.Sleep(time.Minute)
		require.Equal(t, []string{"c1", "c2"}, w.sentIDs())
	})
}

// The rejected event 1 is parked, so it stays pending and blocks event 2. When the spec no longer asks for that, it becomes
// a dead letter without another attempt.
func TestARejectedEventBecomesADeadLetterUnsentOnceTheSpecStopsParking(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"skip":     func(cfg *Config) { cfg.OnKeyFailure = "skip" },
		"no order": func(cfg *Config) { cfg.Order = spec.OrderNone },
	} {
		t.Run(name, func(t *testing.T) {
			withRejectedEvent(t, func(t *testing.T, w *harness, cfg *Config, restart func()) {
				change(cfg)
				restart()
				time.Sleep(5 * time.Second)

				require.Equal(t, []string{"c1", "c2"}, w.sentIDs())
				require.Equal(t, delivery.Dead, w.outcomeOf(1))
				require.Equal(t, delivery.ClassPermanent, w.letters[0].Class)
			})
		})
	}
}

// A Run that stops before it could write a dead letter commits only the failed attempt. That doesn't list the event as parked, so
// no operator would find it if the next Run held it.
func TestTheNextRunWritesTheDeadLetterOfARejectionThatWasNeverParked(t *testing.T) {
	for name, c := range map[string]struct {
		onKeyFailure string // in the first Run
		class        delivery.Class
		outcome      delivery.Kind
	}{
		"poison that isn't parked":     {"park", delivery.ClassPoison, delivery.Poison},
		"the spec then begins to park": {"skip", delivery.ClassPermanent, delivery.Dead},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				w.addEventWithKey(sameKey)
				w.addEventWithKey(sameKey)
				w.deliver = func(_ context.Context, b *Batch) Result {
					if b.First == 1 {
						return Result{Class: c.class, Status: 422}
					}
					return Result{OK: true}
				}

				cfg := config()
				cfg.Order = spec.OrderKey
				cfg.OnKeyFailure = c.onKeyFailure
				w.write = func() error { return errRejected }
				w.runAndStop(cfg, time.Minute)
				require.Equal(t, stillPending, w.outcomeOf(1))

				cfg.OnKeyFailure = "park"
				w.write = func() error { return nil }
				w.runAndStop(cfg, time.Minute)

				require.Equal(t, c.outcome, w.outcomeOf(1))
				require.Equal(t, []string{"c1", "c2"}, w.sentIDs())
			})
		})
	}
}

// startWithRejections starts a Run that has to give up the events 1 to n, and must read their payloads again first.
// It begins with that a few seconds later.
func (w *harness) startWithRejections(t *testing.T, n uint64, slots int) (stop func() error) {
	cfg := config()
	cfg.Order = spec.OrderKey
	cfg.OnKeyFailure = "skip"
	cfg.Emitter.Concurrency = slots
	w.control = NewControl()
	stop = w.start(cfg)
	time.Sleep(time.Second)

	// The hold lets the Run read all events, and drop their payloads, before it gives any of them up.
	_, err := w.control.Hold(t.Context(), 5*time.Second)
	require.NoError(t, err)

	rejected := Prior{Attempts: 1, Class: delivery.ClassPermanent, Parked: true, FirstFailed: time.Now(), LastFailed: time.Now()}
	for seq := uint64(1); seq <= n; seq++ {
		w.locked(func() { w.prior[seq] = rejected })
		w.addEventWithKey(seq)
	}
	time.Sleep(time.Second)
	w.inLoop(func(r *runner) { r.memory.drop(r.admitted.all()) })
	return stop
}

func TestUnreadableRejectionsHoldUpNeitherOtherDeadLettersNorNewEvents(t *testing.T) {
	for name, failAfter := range map[string]time.Duration{"reads fail at once": 0, "reads fail slowly": 2 * time.Second} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const rejections, newKey = 5, 1000
				unreadable := []uint64{2, 4}

				w := newHarness(t)
				w.failAfter = failAfter
				stop := w.startWithRejections(t, rejections, 1)
				w.locked(func() { w.damaged = unreadable })
				time.Sleep(time.Minute)

				w.addEventWithKey(newKey)
				time.Sleep(time.Minute)
				assert.Equal(t, []string{"c6"}, w.sentIDs())
				for seq := uint64(1); seq <= rejections; seq++ {
					assert.Equal(t, !slices.Contains(unreadable, seq), w.outcomeOf(seq) == delivery.Dead, "event %d", seq)
				}

				w.locked(func() { w.damaged = nil })
				time.Sleep(time.Minute)
				stopCleanly(t, stop)
				for _, seq := range unreadable {
					require.Equal(t, delivery.Dead, w.outcomeOf(seq))
				}
				require.Equal(t, []string{"c6"}, w.sentIDs())
			})
		})
	}
}

func TestUnreadableRejectionsLeaveTheOtherSlotsToNewEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rejections, slots, newEvents = 5, 4, 10

		w := newHarness(t)
		w.failAfter = 8 * time.Second
		stop := w.startWithRejections(t, rejections, slots)
		w.locked(func() { w.damaged = []uint64{1, 2, 3, 4, 5} })
		time.Sleep(time.Minute)

		for i := range newEvents {
			w.addEventWithKey(uint64(1000 + i))
			time.Sleep(time.Second)
			assert.Len(t, w.sentIDs(), i+1)
		}

		w.locked(func() { w.damaged = nil })
		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		for seq := uint64(1); seq <= rejections; seq++ {
			require.Equal(t, delivery.Dead, w.outcomeOf(seq))
		}
	})
}

func TestARetryOfTheEmitterSendsARejectionThatCouldNotBeGivenUpYet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		stop := w.startWithRejections(t, 1, 1)
		w.locked(func() { w.damaged = []uint64{1} })
		time.Sleep(10500 * time.Millisecond) // ends between two reads

		w.locked(func() { w.damaged = nil })
		stuck, _, err := w.control.RetryAll(t.Context())
		require.NoError(t, err)
		time.Sleep(time.Minute)
		stopCleanly(t, stop)

		require.EqualValues(t, 1, stuck)
		require.Equal(t, []string{"c1"}, w.sentIDs())
	})
}

// Operators find a held batch by its committed failure, which must say that the batch is parked.
func TestABatchBeyondLoweredLimitsIsHeldOnlyOnceAFailureHasParkedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEventWithKey(sameKey)
		w.deliver = alwaysRespond(transientFailure())
		w.prior[1] = Prior{Attempts: 50, Class: delivery.ClassTransient, FirstFailed: time.Now(), LastFailed: time.Now()}
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.Emitter.Retry.MaxAttempts = 3

		w.runAndStop(cfg, time.Hour)

		require.Equal(t, []string{"c1"}, w.sentIDs())
		require.True(t, w.prior[1].Parked)
	})
}

func TestAnExhaustedBatchFollowsAChangedSpec(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*Config)
		attempts int
		outcome  delivery.Kind
	}{
		"unchanged":        {func(*Config) {}, 0, stillPending},
		"two more retries": {func(cfg *Config) { cfg.Emitter.DeadLetter.MaxRetries += 2 }, 2, stillPending},
		"skip":             {func(cfg *Config) { cfg.OnKeyFailure = "skip" }, 1, delivery.Dead},
		"expiry":           {func(cfg *Config) { cfg.Emitter.ExpireAfter = spec.Duration(15 * time.Minute) }, 0, delivery.Expired},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addEventWithKey(sameKey)
			w.deliver = alwaysRespond(transientFailure())
			cfg := config()
			cfg.Order = spec.OrderKey
			cfg.Emitter.Retry.MaxAttempts = 3
			w.runAndStop(cfg, 10*time.Minute)
			require.Len(t, w.sentIDs(), 3+5)

			c.change(&cfg)
			w.runAndStop(cfg, 10*time.Minute)

			require.Len(t, w.sentIDs(), 3+5+c.attempts, name)
			require.Equal(t, c.outcome, w.outcomeOf(1), name)
		})
	}
}
