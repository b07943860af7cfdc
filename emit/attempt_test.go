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
	stopCleanly(w.t, stop)
}

// An at-most-once event counts as lost if it may have been sent but is not known to have arrived. The table maps the
// expected reason to the state that an earlier Run left behind.
func TestALostEventHasOneOutcomeThatSaysWhy(t *testing.T) {
	for reason, prior := range map[string]Prior{
		"announced and has no outcome":           {Attempted: true},
		"before the channel became at-most-once": {Attempts: 1},
		"the destination may have it":            {}, // This Run sends it, and the stop cuts the attempt off.
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.addEvent()
			w.prior[1] = prior
			w.deliver = hang

			w.runAndStop(atMostOnce(), time.Second)

			last := w.outcomes[len(w.outcomes)-1]
			require.Equal(t, delivery.Lost, last.Kind, reason)
			require.Equal(t, delivery.ClassTransient, last.Class, reason)
			require.Contains(t, last.Reason, reason)
			for _, earlier := range w.outcomes[:len(w.outcomes)-1] {
				require.NotEqual(t, delivery.Lost, earlier.Kind, reason)
			}
		})
	}
}

// Each failed at-most-once attempt loses its event, so the circuit breaker opens after only eight failures.
func TestAnOutageLosesOnlyEightEventsOfAnAtMostOnceEmitterBeforeItProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := atMostOnce()
		cfg.Emitter.Concurrency = 1
		w.deliver = alwaysRespond(transientFailure())
		w.addKilobyteEvents(20, noKey)

		w.runAndStop(cfg, time.Second/2)
		require.Equal(t, 8, w.countOutcomes(delivery.Lost))
	})
}

func TestAnEmitterWithoutAConcurrencyMakesSixteenAttemptsAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Emitter.Concurrency = 0
		w.deliver = hang
		w.addKilobyteEvents(20, noKey)

		w.runAndStop(cfg, time.Second)
		require.Len(t, w.sends, 16)
	})
}

// When the oldest events keep failing, the emitter tries newer ones out of turn. Permanent rejections do not trigger that.
func TestOnlyFailuresOtherThanRejectionsMakeAnEmitterLookPastTheOldestEvents(t *testing.T) {
	// After a burst of transient failures the emitter jumps to the newest event, 20. After rejections it takes the next one.
	for class, want := range map[delivery.Class]uint64{delivery.ClassTransient: 20, delivery.ClassPermanent: burstFailures + 1} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := config()
			cfg.Emitter.Concurrency = 1
			w.deliver = func(context.Context, *Batch) Result {
				time.Sleep(time.Millisecond)
				return Result{Class: class}
			}
			w.addKilobyteEvents(20, noKey)

			w.runAndStop(cfg, time.Second/2)
			require.Equal(t, want, w.sentSeqs()[burstFailures], class)
		})
	}
}

// When one event of a batch is rejected, its dead letter also counts the earlier attempts in which the whole batch failed.
func TestTheDeadLetterOfOneEventOfABatchHasEveryAttemptAtTheBatch(t *testing.T) {
	for earlier := range 2 {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			rejection := sink.Failure{Class: delivery.ClassPermanent, Reason: "no", Body: untrusted.Stored([]byte("words"))}
			w.addBatchOf(2)

			// The whole batch fails a number of times, and then only event 2 is rejected.
			w.deliver = func(_ context.Context, b *Batch) Result {
				if int(b.Prior.Attempts) < earlier {
					return transientFailure()
				}
				return Result{Class: rejection.Class, Failures: map[uint64]sink.Failure{2: rejection}}
			}

			w.runAndStop(config(), 2*time.Second)

			l := w.letters[0]
			at := w.began.Add(w.sends[earlier].at)
			require.Equal(t, uint32(earlier+1), l.Attempts)
			require.Equal(t, w.began, l.FirstFailed)
			require.Equal(t, at, l.LastFailed)
			require.Equal(t, []delivery.Attempt{{At: at, Class: rejection.Class, Reason: "no", Body: rejection.Body}}, l.History[earlier:])

			// Each outcome reports only the attempts since the previous one, so that none is counted twice.
			for _, o := range w.outcomes {
				require.EqualValues(t, 1, o.Attempts, o.Kind)
			}
		})
	}
}

func TestAnOperatorsRetryThatFailsAfterADiscardIsNotReportedAsDelivered(t *testing.T) {
	withStuckKey(t, func(t *testing.T, w *harness, stop func() error) {
		// The event is resolved elsewhere while the retry is in flight.
		w.respondWith(func(context.Context, *Batch) Result {
			w.locked(func() { w.resolved[1] = delivery.Dead })
			return transientFailure()
		})

		got := w.control.Retry(t.Context(), 1)
		require.Equal(t, ReplayFailed, got.State)
		require.Contains(t, got.Detail, "503")
		stopCleanly(t, stop)
	})
}

func TestTheEventsOfAThrottledKeyLeaveMemoryToOtherKeysAndDoNotDelayThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := config()
		cfg.Emitter.Concurrency = 1
		cfg.MemoryBytes = 10_000
		w.control = NewControl()
		const throttledKey, otherKey = 1, 2
		w.addKilobyteEvents(50, throttledKey)
		w.addKilobyteEvents(1, otherKey)
		w.deliver = func(context.Context, *Batch) Result {
			time.Sleep(time.Millisecond)
			return tooManyRequests(time.Minute)
		}

		defer stopCleanly(t, w.start(cfg))
		time.Sleep(time.Second / 2)

		// The first 429 throttles its key, so event 51 goes next. The waiting events keep at most half of the memory.
		require.Equal(t, []uint64{1, 51}, w.sentSeqs())
		w.inLoop(func(r *runner) { assert.LessOrEqual(t, r.memory.loaded, 5000) })
	})
}

// An at-most-once attempt holds a concurrency slot while it waits to be announced in the log. A stop at that point commits
// nothing and returns the slot, so the next Run can deliver the event.
func TestAStopBeforeAnAnnouncementEndsAtOnceAndFreesTheSlotOfTheDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := atMostOnce()
		cfg.Emitter.Concurrency = 1
		w.addEvent()
		to := w.target(cfg)

		// No time passes before the stop, so the announcement is still waiting in the outbox.
		stop := w.startTo(cfg, to)
		synctest.Wait()
		stopCleanly(t, stop)
		require.Zero(t, time.Since(w.began))
		require.Empty(t, w.steps())

		// The next Run shares the target, and needs its only slot.
		defer stopCleanly(t, w.startTo(cfg, to))
		time.Sleep(time.Second)
		require.Equal(t, delivery.Delivered, w.outcomeOf(1))
	})
}

// A poison event becomes a dead letter without being sent. If that cannot be written to disk, the "blocked" gauge is set,
// and no failed attempt is committed.
func TestPoisonThatTheVolumeRejectsBlocksTheEmitterVisiblyAndIsNoFailedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvent()
		w.batches[0].Deliveries[0].Poison = true
		w.control = NewControl()
		w.write = func() error { return errRejected }

		stop := w.start(config())
		synctest.Wait()
		w.inLoop(func(r *runner) { assert.EqualValues(t, 1, testutil.ToFloat64(r.meter.m.blocked)) })

		stopCleanly(t, stop)
		require.Empty(t, w.steps())
	})
}
