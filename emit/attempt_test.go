package emit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// runAndStop runs the emitter, and stops it after d.
func (w *harness) runAndStop(cfg Config, d time.Duration) {
	stop := w.start(cfg)
	time.Sleep(d)
	noError(w.t, stop)
}

func TestALostEventHasOneOutcomeThatSaysWhy(t *testing.T) {
	for reason, prior := range map[string]Prior{
		"announced and has no outcome": {Attempted: true}, "before the channel became at-most-once": {Attempts: 1}, "the destination may have it": {},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.add(1)
			w.prior[1], w.deliver = prior, hang
			w.runAndStop(atMostOnce(), time.Second)
			last := w.outcomes[len(w.outcomes)-1]
			require.Equal(t, []any{delivery.Lost, delivery.ClassTransient}, []any{last.Kind, last.Class}, reason)
			require.Contains(t, last.Reason, reason)
			for _, earlier := range w.outcomes[:len(w.outcomes)-1] {
				require.NotEqual(t, delivery.Lost, earlier.Kind, reason)
			}
		})
	}
}

func TestAnOutageLosesOnlyEightEventsOfAnAtMostOnceEmitterBeforeItProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), atMostOnce()
		cfg.Emitter.Concurrency, w.deliver = 1, result(transient())
		w.addAlike(20, 0)
		w.runAndStop(cfg, time.Second/2)
		require.Equal(t, 8, w.count(delivery.Lost))
	})
}

func TestAnEmitterWithoutAConcurrencyMakesSixteenAttemptsAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Emitter.Concurrency, w.deliver = 0, hang
		w.addAlike(20, 0)
		w.runAndStop(cfg, time.Second)
		require.Len(t, w.sends, 16)
	})
}

func TestOnlyFailuresOtherThanRejectionsMakeAnEmitterLookPastTheOldestEvents(t *testing.T) {
	for class, want := range map[delivery.Class]uint64{delivery.ClassTransient: 20, delivery.ClassPermanent: burstFailures + 1} {
		synctest.Test(t, func(t *testing.T) {
			w, cfg := newHarness(t), config()
			cfg.Emitter.Concurrency = 1
			w.deliver = func(context.Context, *Batch) Result { time.Sleep(time.Millisecond); return Result{Class: class} }
			w.addAlike(20, 0)
			w.runAndStop(cfg, time.Second/2)
			require.Equal(t, want, w.sentSeqs()[burstFailures], class)
		})
	}
}

func TestTheDeadLetterOfOneEventOfABatchHasEveryAttemptAtTheBatch(t *testing.T) {
	for earlier := range 2 {
		synctest.Test(t, func(t *testing.T) {
			w, rejection := newHarness(t), sink.Failure{Class: delivery.ClassPermanent, Reason: "no", Body: untrusted.Stored([]byte("words"))}
			w.add(2)
			w.deliver = func(_ context.Context, b *Batch) Result {
				if int(b.Prior.Attempts) < earlier {
					return transient()
				}
				return Result{Class: rejection.Class, Failures: map[uint64]sink.Failure{2: rejection}}
			}
			w.runAndStop(config(), 2*time.Second)
			l, at := w.letters[0], w.began.Add(w.sends[earlier].at)
			require.Equal(t, []any{uint32(earlier + 1), w.began, at}, []any{l.Attempts, l.FirstFailed, l.LastFailed})
			require.Equal(t, []delivery.Attempt{{At: at, Class: rejection.Class, Reason: "no", Body: rejection.Body}}, l.History[earlier:])
			for _, o := range w.outcomes {
				require.EqualValues(t, 1, o.Attempts, o.Kind)
			}
		})
	}
}

func TestAnOperatorsRetryThatFailsAfterADiscardIsNotReportedAsDelivered(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		w.respondWith(func(context.Context, *Batch) Result {
			w.set(func() { w.resolved[1] = delivery.Dead })
			return transient()
		})
		got := w.control.Retry(t.Context(), 1)
		require.Equal(t, ReplayNotDelivered, got.State)
		require.Contains(t, got.Detail, "503")
		noError(t, stop)
	})
}

func TestTheEventsOfAThrottledKeyLeaveMemoryToOtherKeysAndDoNotDelayThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), config()
		cfg.Emitter.Concurrency, cfg.MemoryBytes, w.control = 1, 10_000, NewControl()
		w.addAlike(50, 1)
		w.addAlike(1, 2)
		w.deliver = func(context.Context, *Batch) Result { time.Sleep(time.Millisecond); return tooMany(time.Minute) }
		defer noError(t, w.start(cfg))
		time.Sleep(time.Second / 2)
		require.Equal(t, []uint64{1, 51}, w.sentSeqs())
		w.look(func(r *runner) { assert.LessOrEqual(t, r.memory.loaded, 5000) })
	})
}

func TestAStopBeforeAnAnnouncementEndsAtOnceAndFreesTheSlotOfTheDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, cfg := newHarness(t), atMostOnce()
		cfg.Emitter.Concurrency = 1
		w.add(1)
		to := w.target(cfg)
		stop := w.startTo(cfg, to)
		synctest.Wait()
		noError(t, stop)
		require.Zero(t, time.Since(w.began))
		require.Empty(t, w.events())
		defer noError(t, w.startTo(cfg, to))
		time.Sleep(time.Second)
		require.Equal(t, delivery.Delivered, w.kind(1))
	})
}

func TestPoisonThatTheVolumeRejectsBlocksTheEmitterVisiblyAndIsNoFailedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.add(1)
		w.batches[0].Deliveries[0].Poison, w.control, w.write = true, NewControl(), func() error { return errRejected }
		stop := w.start(config())
		synctest.Wait()
		w.look(func(r *runner) { assert.EqualValues(t, 1, testutil.ToFloat64(r.meter.m.blocked)) })
		noError(t, stop)
		require.Empty(t, w.events())
	})
}
