package emit

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

func TestFailingEmitterSlowsNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad, hanging, good := newHarness(t), newHarness(t), newHarness(t)
		bad.deliver = result(transient())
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
				w.add(1)
			}
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(time.Second)
		good.set(func() {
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
				return transient()
			}
			return Result{OK: true}
		}
		for range 200 {
			w.add(1)
		}
		stop := w.start(config())
		time.Sleep(15 * time.Minute) // each had its first attempt, the queue of retries is long
		began := time.Now()
		w.add(1)
		for w.kind(201) == 0 {
			time.Sleep(100 * time.Millisecond)
		}
		require.LessOrEqual(t, time.Since(began), 11*time.Second)
		n := len(w.order())
		time.Sleep(time.Minute)
		require.Greater(t, len(w.order()), n, "retries are not starved either")
		noError(t, stop)
	})
}

func TestWindowBoundsTheReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			if c.First == 1 {
				return transient()
			}
			return Result{OK: true}
		}
		cfg := config()
		cfg.Window = 50
		for range 200 {
			w.add(1)
		}
		stop := w.start(cfg)
		time.Sleep(10 * time.Second)
		require.Equal(t, delivery.Delivered, w.kind(50))
		require.Empty(t, w.sent("c51"), "c51 is beyond the window of the oldest unresolved delivery")
		w.set(func() { w.deliver = result(Result{OK: true}) })
		time.Sleep(time.Minute)
		noError(t, stop)
		require.Equal(t, delivery.Delivered, w.kind(200))
	})
}

// The state machine rejects a whole report if one outcome begins beyond the window. It would reject every retry too, so
// the deliveries that hold the window could never be resolved.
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
		"a part of a compaction ends within it": func(w *harness) { w.batches[5].Deliveries[7].Poison = true },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				w.deliver = func(_ context.Context, c *Batch) Result {
					if c.First == 1 && time.Since(w.began) < time.Minute {
						return transient()
					}
					return Result{OK: true}
				}
				w.propose = reject(w)
				for range 20 {
					w.add(10)
				}
				before(w)
				cfg := config()
				cfg.Window = window
				stop := w.start(cfg)
				time.Sleep(5 * time.Minute)
				noError(t, stop)
				for seq := uint64(1); seq <= 200; seq++ {
					require.NotZero(t, w.kind(seq), "%d", seq)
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
		for range 100 {
			w.add(1)
		}
		stop := w.start(config())
		time.Sleep(time.Second)
		noError(t, stop)
		require.Equal(t, int64(4), most.Load())
	})
}

func TestPayloadOfWaitingDeliveriesIsShedAndReadAgain(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.deliver = result(Result{Class: delivery.ClassTransient, Reason: "503", Body: untrusted.Stored(make([]byte, 1024))})
			cfg := config()
			cfg.Order = order
			cfg.MemoryBytes = 10_000
			for range 300 {
				w.add(1, 9)
				w.batches[len(w.batches)-1].Deliveries[0].Event.Data = make([]byte, 1000)
			}
			r := newRunner(t.Context(), cfg.WithDefaults(), Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: w.targetWithoutBreaker(cfg)})
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan error, 1)
			go func() { ended <- r.loop(ctx) }()
			time.Sleep(time.Minute)
			synctest.Wait()
			require.Equal(t, 300, r.admitted.len(), "all were read") // the loop is idle: synctest.Wait says so
			require.Less(t, r.memory.loaded, 12_000)
			require.Less(t, r.memory.remembered, 5_000+300*(96+3))
			w.set(func() { w.deliver = result(Result{OK: true}) })
			time.Sleep(10 * time.Minute)
			require.Equal(t, delivery.Delivered, w.kind(300))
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
		w.deliver = result(Result{Class: delivery.ClassTransient, Reason: "connection refused"})
		for range 50 {
			w.add(1)
		}
		stop := w.start(config())
		time.Sleep(10 * time.Minute)
		w.set(func() { w.deliver = result(Result{OK: true}) })
		time.Sleep(61 * time.Second)
		noError(t, stop)
		for seq := uint64(1); seq <= 50; seq++ {
			require.Equal(t, delivery.Delivered, w.kind(seq))
		}
	})
}

func TestBatchResolvedByAnOperatorWhileItWaitedIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = result(transient())
		cfg := config()
		cfg.MemoryBytes = 1 // everything that waits is read again
		w.add(1)
		w.add(1)
		stop := w.start(cfg)
		time.Sleep(1500 * time.Millisecond)
		w.set(func() { w.resolved[1] = delivery.Dead })
		n := len(w.sent("c1"))
		time.Sleep(5 * time.Minute)
		noError(t, stop)
		require.Len(t, w.sent("c1"), n)
		require.Greater(t, len(w.sent("c2")), 3)
	})
}
