package emit

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

func TestFailingEmitterSlowsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad, hanging, good := newHarness(t), newHarness(t), newHarness(t)
		bad.deliver = alwaysRespond(transientFailure())
		hanging.deliver = func(ctx context.Context, _ *Batch) Result {
			loop.Sleep(ctx, 14*time.Second)
			return Result{OK: ctx.Err() == nil}
		}

		worlds := []*harness{bad, hanging, good}
		var stops []func() error
		for _, w := range worlds {
			stops = append(stops, w.start(config()))
		}

		for range 200 {
			for _, w := range worlds {
				w.addEvent()
			}
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(time.Second)

		// The healthy emitter has sent each event as it arrived, 5 ms after the previous one.
		good.locked(func() {
			require.Len(t, good.outcomes, 200)
			for i, s := range good.sends {
				require.InDelta(t, float64(i)*0.005, s.at.Seconds(), 0.01, "event %d waited", i)
			}
		})

		for i, stop := range stops {
			require.NoError(t, stop(), "emitter %d", i)
		}
	})
}

func TestFirstAttemptsAreNotStuckBehindRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(ctx context.Context, c *Batch) Result {
			if c.First <= 200 && c.First%2 == 1 { // these hang, then fail; the destination works for the others
				loop.Sleep(ctx, 10*time.Second)
				return transientFailure()
			}
			return Result{OK: true}
		}
		w.addEvents(200)

		stop := w.start(config())
		time.Sleep(15 * time.Minute) // each had its first attempt, the queue of retries is long

		began := time.Now()
		w.addEvent()
		for w.outcomeOf(201) == stillPending {
			time.Sleep(100 * time.Millisecond)
		}
		require.LessOrEqual(t, time.Since(began), 11*time.Second, "a new event waits for at most one hanging attempt")

		n := len(w.sentIDs())
		time.Sleep(time.Minute)
		require.Greater(t, len(w.sentIDs()), n, "retries are not starved either")
		stopCleanly(t, stop)
	})
}

// An emitter sends only within a window of events that begins at the oldest unresolved one. While event 1 fails, nothing
// after event 50 is sent.
func TestWindowBoundsTheReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			if c.First == 1 {
				return transientFailure()
			}
			return Result{OK: true}
		}
		cfg := config()
		cfg.Window = 50
		w.addEvents(200)

		stop := w.start(cfg)
		time.Sleep(10 * time.Second)
		require.Equal(t, delivery.Delivered, w.outcomeOf(50))
		require.Empty(t, w.sendTimesOf("c51"), "c51 is beyond the window of the oldest unresolved delivery")

		w.locked(func() { w.deliver = alwaysRespond(Result{OK: true}) })
		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(200))
	})
}

// The state machine rejects a whole proposal if one outcome begins more than a window of events after the oldest unresolved
// one. The emitter must never make such a proposal, because it would retry it forever and resolve nothing more.
func TestNothingIsReportedBeyondTheWindow(t *testing.T) {
	const window = 55
	reject := func(w *harness) func([]Outcome) error {
		return func(outcomes []Outcome) error {
			low := uint64(0)
			for w.resolved[low+1] != 0 {
				low++
			}
			for _, o := range outcomes {
				if o.First > low+window {
					return fmt.Errorf("%d is beyond the window of %d", o.First, low)
				}
			}
			return nil
		}
	}

	for name, before := range map[string]func(w *harness){
		"an earlier run has resolved what lies between": func(w *harness) {
			for seq := uint64(11); seq <= 60; seq++ {
				w.resolved[seq] = delivery.Delivered
			}
		},
		"poison splits the batch 51-60 beyond the window": func(w *harness) { w.batches[5].Deliveries[7].Poison = true },
		"a webhook that sends event by event splits that batch": func(w *harness) {
			others := w.deliver
			w.deliver = func(ctx context.Context, c *Batch) Result {
				if c.First != 51 {
					return others(ctx, c)
				}
				return Result{Class: delivery.ClassPermanent, Failures: map[uint64]sink.Failure{58: {Class: delivery.ClassPermanent}}}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)

				// The first batch holds the window in place for a minute.
				w.deliver = func(_ context.Context, c *Batch) Result {
					if c.First == 1 && time.Since(w.began) < time.Minute {
						return transientFailure()
					}
					return Result{OK: true}
				}
				w.propose = reject(w)
				for range 20 {
					w.addBatchOf(10)
				}
				before(w)
				cfg := config()
				cfg.Window = window

				w.runAndStop(cfg, 5*time.Minute)

				for seq := uint64(1); seq <= 200; seq++ {
					require.NotEqual(t, stillPending, w.outcomeOf(seq), "%d", seq)
				}
			})
		})
	}
}

func TestConcurrencyIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		var now, most atomic.Int64
		w.deliver = func(context.Context, *Batch) Result {
			if n := now.Add(1); n > most.Load() {
				most.Store(n)
			}
			time.Sleep(10 * time.Millisecond)
			now.Add(-1)
			return Result{OK: true}
		}
		w.addEvents(100)

		w.runAndStop(config(), time.Second)

		require.EqualValues(t, config().Emitter.Concurrency, most.Load())
	})
}

// In an outage, waiting batches drop their payloads to stay within the memory limit. The payloads are read from the log
// again when the destination recovers.
func TestPayloadOfWaitingDeliveriesIsShedAndReadAgain(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.deliver = alwaysRespond(Result{Class: delivery.ClassTransient, Reason: "503", Body: untrusted.Stored(make([]byte, 1024))})
			cfg := config()
			cfg.Order = order
			cfg.MemoryBytes = 10_000
			for range 300 {
				w.addEventWithKey(9)
				w.batches[len(w.batches)-1].Deliveries[0].Event.Data = make([]byte, 1000)
			}

			// Run the loop directly, so that its counters can still be read after it has ended.
			r := newRunner(t.Context(), cfg.WithDefaults(), Deps{
				Source:      w,
				Proposer:    w,
				DeadLetters: w,
				Lease:       w,
				Target:      w.targetWithoutBreaker(cfg),
			})
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- r.loop(ctx) }()
			time.Sleep(time.Minute)
			synctest.Wait()

			// Payloads exceed the limit by at most one event. Histories get half of it, plus each batch's last attempt without a body.
			require.Equal(t, 300, r.admitted.len(), "all were read") // the loop is idle: synctest.Wait says so
			require.Less(t, r.memory.loaded, 12_000)
			require.Less(t, r.memory.remembered, cfg.MemoryBytes/2+300*attemptBytes(delivery.Attempt{Reason: "503"}))

			w.locked(func() { w.deliver = alwaysRespond(Result{OK: true}) })
			time.Sleep(10 * time.Minute)
			require.Equal(t, delivery.Delivered, w.outcomeOf(300))

			cancel()
			require.NoError(t, <-ended)
			r.reader.close()
			r.attempts.Close()
			r.outbox.running.Wait()
			r.letters.running.Wait()
			require.Zero(t, r.memory.loaded)
			require.Zero(t, r.memory.remembered)
		})
	}
}

func TestDeliveryResumesByItselfAfterALongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(Result{Class: delivery.ClassTransient, Reason: "connection refused"})
		w.addEvents(50)

		stop := w.start(config())
		time.Sleep(10 * time.Minute)

		w.locked(func() { w.deliver = alwaysRespond(Result{OK: true}) })
		time.Sleep(61 * time.Second)
		stopCleanly(t, stop)

		for seq := uint64(1); seq <= 50; seq++ {
			require.Equal(t, delivery.Delivered, w.outcomeOf(seq))
		}
	})
}

func TestBatchResolvedByAnOperatorWhileItWaitedIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		cfg := config()
		cfg.MemoryBytes = 1 // everything that waits is read again
		w.addEvents(2)

		stop := w.start(cfg)
		time.Sleep(1500 * time.Millisecond)

		w.locked(func() { w.resolved[1] = delivery.Dead })
		n := len(w.sendTimesOf("c1"))
		time.Sleep(5 * time.Minute)
		stopCleanly(t, stop)

		require.Len(t, w.sendTimesOf("c1"), n)
		require.Greater(t, len(w.sendTimesOf("c2")), 3)
	})
}
