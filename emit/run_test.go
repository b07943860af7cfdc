package emit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

func TestDeliveredIsReportedOnceAndInBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		batches := 0
		w.propose = func([]Outcome) error {
			batches++
			return nil
		}
		w.addEvents(200)

		w.runAndStop(config(), time.Second)

		require.Len(t, w.outcomes, 200)
		require.Less(t, batches, 100, "outcomes are gathered")
		for seq := range uint64(200) {
			require.Equal(t, delivery.Delivered, w.outcomeOf(seq+1))
		}
		require.Equal(t, uint32(1), w.outcomes[0].Attempts)
	})
}

func TestDeliveryIsDoneOnlyAfterItsOutcomeCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		tries := 0
		w.propose = func([]Outcome) error {
			tries++
			if tries < 6 {
				return errRejected
			}
			return nil
		}
		w.addEvent()

		w.runAndStop(config(), 10*time.Second)

		require.Equal(t, 6, tries)
		require.Len(t, w.outcomes, 1, "the same outcome, once committed")
		require.Len(t, w.sends, 1, "an outcome that cannot be committed costs no attempt")
	})
}

func TestTransientFailureBacksOffDoublingToTheMaximum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		w.addEvent()

		w.runAndStop(config(), 4*time.Minute)

		s := time.Second
		require.Equal(t, []time.Duration{s, 2 * s, 4 * s, 8 * s, 16 * s, 32 * s, 60 * s, 60 * s}, gaps(w.sendTimesOf("c1")))
		require.Equal(t, uint32(9), w.prior[1].Attempts, "each failed attempt is reported")
	})
}

// An event is retried until retry.ttl has passed since its first failure, and then becomes a dead letter.
func TestBudgetByTTLRunsFromTheFirstFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		cfg := config()
		cfg.Emitter.Retry.TTL = spec.Duration(10 * time.Second)
		w.addEvent()

		w.runAndStop(cfg, time.Minute)

		at := w.sendTimesOf("c1")
		require.Equal(t, []time.Duration{time.Second, 2 * time.Second, 4 * time.Second, 3 * time.Second}, gaps(at), "the last attempt is made when the ttl ends")
		require.Equal(t, delivery.Dead, w.outcomeOf(1))

		require.Len(t, w.letters, 1)
		l := w.letters[0]
		require.Equal(t, uint32(5), l.Attempts)
		require.Len(t, l.History, 5)
		require.Contains(t, l.Cause, "retry.ttl 10s")
		require.Equal(t, "503", l.Reason)
		require.Equal(t, uint64(7), l.Epoch)
		require.Equal(t, delivery.Limits{TTL: 10 * time.Second, MaxRetries: 5}, l.Limits)
	})
}

// An event becomes a dead letter after retry.max_attempts failed attempts.
func TestBudgetByMaxAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		cfg := config()
		cfg.Emitter.Retry.MaxAttempts = 3
		w.addEvent()

		w.runAndStop(cfg, time.Minute)

		require.Len(t, w.sendTimesOf("c1"), 3)
		require.Equal(t, delivery.Dead, w.outcomeOf(1))
	})
}

// After a restart or a move, an event gets one more attempt even if its retries are used up, because the destination may
// work from here.
func TestNothingIsGivenUpBeforeOneAttemptOfThisRunFailed(t *testing.T) {
	for name, recovers := range map[string]bool{"destination is back": true, "destination still fails": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				cfg := config()
				cfg.Emitter.Retry.MaxAttempts = 3
				w.addEvent()

				// Earlier owners have used up both the attempts and the TTL.
				old := time.Now().Add(-time.Hour)
				w.prior[1] = Prior{Attempts: 40, FirstFailed: old, LastFailed: old.Add(time.Minute)}
				if !recovers {
					w.deliver = alwaysRespond(transientFailure())
				}

				w.runAndStop(cfg, 10*time.Second)

				require.Len(t, w.sendTimesOf("c1"), 1)
				if recovers {
					require.Equal(t, delivery.Delivered, w.outcomeOf(1))
					return
				}
				require.Equal(t, delivery.Dead, w.outcomeOf(1))
				require.Equal(t, uint32(41), w.letters[0].Attempts)
			})
		})
	}
}

func TestRetryScheduleContinuesAfterAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addEvent()
		now := time.Now()
		w.prior[1] = Prior{Attempts: 4, FirstFailed: now.Add(-9 * time.Second), LastFailed: now.Add(-2 * time.Second)}

		w.runAndStop(config(), time.Minute)

		// The backoff after four attempts is 8 s, of which 2 s had passed.
		require.Equal(t, 6*time.Second, w.sendTimesOf("c1")[0].Round(10*time.Millisecond), "8 s after the last failure")
	})
}

func TestClockStepsDoNotMoveRetries(t *testing.T) {
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			w.deliver = alwaysRespond(transientFailure())
			cfg := config()
			cfg.Emitter.Retry.TTL = spec.Duration(100 * time.Hour)
			began := time.Now()
			cfg.Now = func() time.Time {
				if time.Since(began) > 5*time.Second {
					return time.Now().Add(step)
				}
				return time.Now()
			}
			w.addEvent()

			w.runAndStop(cfg, 20*time.Second)

			s := time.Second
			require.Equal(t, []time.Duration{s, 2 * s, 4 * s, 8 * s}, gaps(w.sendTimesOf("c1")), "step %s", step)
		})
	}
}

func TestPermanentIsADeadLetterAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(Result{
			Class:  delivery.ClassPermanent,
			Status: 404,
			Reason: "404 Not Found",
			Body:   untrusted.Stored([]byte("gone")),
		})
		w.addBatchOf(3)

		w.runAndStop(config(), time.Minute)

		require.Len(t, w.sends, 1)
		require.Len(t, w.letters, 3)
		require.Equal(t, untrusted.Stored([]byte("gone")), w.letters[0].History[0].Body)

		require.Len(t, w.outcomes, 1)
		o := w.outcomes[0]
		require.Equal(t, delivery.Dead, o.Kind)
		require.Equal(t, 404, o.Status)
		require.Len(t, o.Positions, 3)
		require.Equal(t, uint64(103), o.Positions[2].Index)
	})
}

func TestAuthIsRetriedAsTransient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(Result{Class: delivery.ClassAuth, Status: 401, Reason: "401"})
		w.addEvent()

		stop := w.start(config())
		time.Sleep(10 * time.Second)

		w.locked(func() { w.deliver = alwaysRespond(Result{OK: true}) })
		time.Sleep(time.Minute)
		stopCleanly(t, stop)

		require.Equal(t, delivery.Delivered, w.outcomeOf(1))
		require.Equal(t, delivery.ClassAuth, w.prior[1].Class)
		require.Empty(t, w.letters)
	})
}

// Poison events can never be delivered, so they become dead letters without being sent. The other events of their batch are
// delivered.
func TestPoisonGetsNoAttemptAndLeavesTheRestOfItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.addBatchOf(5)
		w.batches[0].Deliveries[1].Poison = true
		w.batches[0].Deliveries[2].Poison = true

		w.runAndStop(config(), time.Second)

		require.Equal(t, []uint64{1, 4, 5}, w.sends[0].seqs)
		for seq, want := range map[uint64]delivery.Kind{
			1: delivery.Delivered,
			2: delivery.Poison,
			3: delivery.Poison,
			4: delivery.Delivered,
			5: delivery.Delivered,
		} {
			require.Equal(t, want, w.outcomeOf(seq), "seq %d", seq)
		}

		require.Len(t, w.letters, 2)
		require.True(t, w.letters[0].Poison)
		require.Zero(t, w.letters[0].Attempts)
		for _, o := range w.outcomes {
			if o.Kind == delivery.Poison {
				require.Len(t, o.Positions, int(o.Last-o.First)+1)
			}
		}
	})
}

func TestPoisonFoundByTheSinkIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPoison, Reason: "cannot be encoded"})
		w.addEvent()
		w.runAndStop(config(), time.Hour)

		require.Len(t, w.sends, 1)
		require.Equal(t, delivery.Poison, w.outcomeOf(1))
	})
}

func TestOutcomeOfADeadLetterIsProposedAfterItsFsync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Status: 400})
		w.addEvents(5)

		w.runAndStop(config(), time.Second)

		// Each "dead" step must follow the "fsync" of its event, and no fsync may be left without one.
		synced := map[string]bool{}
		for _, e := range w.steps() {
			var seq int
			if n, _ := fmt.Sscanf(e, "fsync %d", &seq); n == 1 {
				synced[fmt.Sprintf("dead %d-%d", seq, seq)] = true
			} else if strings.HasPrefix(e, "dead") {
				require.True(t, synced[e], "%s before its fsync", e)
				delete(synced, e)
			}
		}
		require.Empty(t, synced)
		require.Equal(t, 5, w.countOutcomes(delivery.Dead))
	})
}

// While dead letters cannot be written to disk, the emitter stops sending and commits nothing. Once the disk works, every
// rejected event gets its dead letter.
func TestFailingVolumeBlocksTheEmitterAndLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.write = func() error { return errors.New("no space left on device") }
		w.deliver = func(context.Context, *Batch) Result {
			// An attempt that took no time could overtake the first failed write.
			time.Sleep(time.Millisecond)
			return Result{Class: delivery.ClassPermanent, Status: 400}
		}
		cfg := config()
		cfg.Emitter.Concurrency = 1
		w.addEvents(100)

		stop := w.start(cfg)
		time.Sleep(time.Minute)
		require.Less(t, len(w.sentIDs()), 10, "a blocked emitter starts nothing new")

		w.locked(func() {
			require.Empty(t, w.outcomes)
			w.write = nil
		})
		time.Sleep(10 * time.Second)
		stopCleanly(t, stop)

		require.Len(t, w.letters, 100)
		for seq := range uint64(100) {
			require.Equal(t, delivery.Dead, w.outcomeOf(seq+1))
		}
	})
}

// If the emitter stops while it cannot write a dead letter, the event stays pending, but its failed attempt is committed for
// the next Run.
func TestStoppingWhileBlockedReportsTheFailedAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.write = func() error { return errRejected }
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Status: 400})
		w.addEvent()

		w.runAndStop(config(), time.Minute)

		require.Equal(t, stillPending, w.outcomeOf(1))
		require.Equal(t, uint32(1), w.prior[1].Attempts)
	})
}

// A proposal fails with ErrStaleEpoch once the emitter has been assigned anew. The old Run must then end by itself.
func TestStaleEpochEndsTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.propose = func([]Outcome) error { return fmt.Errorf("propose: %w", ErrStaleEpoch) }
		w.addEvent()

		ended := make(chan error)
		go func() {
			ended <- Run(t.Context(), config(), w.deps(config()))
		}()
		require.ErrorIs(t, <-ended, ErrStaleEpoch)
	})
}

// A node may act for an emitter only while it holds a lease from the leader. The Run pauses without it, and continues where
// it was when the lease returns.
func TestWithoutTheLeaseNothingStartsAndNothingIsProposed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(ctx context.Context, _ *Batch) Result {
			time.Sleep(5 * time.Second)
			return Result{OK: true}
		}
		cfg := config()
		cfg.Emitter.Concurrency = 1
		w.addEvents(3)

		stop := w.start(cfg)
		time.Sleep(time.Second)
		w.setLease(false)
		time.Sleep(time.Minute)
		require.Len(t, w.sentIDs(), 1, "the attempt in flight was the last")
		require.Empty(t, w.steps()[1:], "its outcome waits")

		w.setLease(true)
		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		require.Len(t, w.sends, 3, "the run resumed without a duplicate")
		require.Equal(t, delivery.Delivered, w.outcomeOf(3))
	})
}

// A stop cancels an attempt that outlasts the grace period of two seconds, and does not count it as a failure.
func TestStopCutsOffAttemptsAtNoCost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(ctx context.Context, _ *Batch) Result {
			<-ctx.Done()
			return transientFailure()
		}
		w.addEvent()
		stop := w.start(config())
		time.Sleep(time.Second)

		began := time.Now()
		stopCleanly(t, stop)
		require.Equal(t, 2*time.Second, time.Since(began).Round(100*time.Millisecond), "the grace")
		require.Empty(t, w.outcomes, "no attempt is counted")
	})
}

func TestStopLetsAttemptsFinishWithinTheGraceAndCommitsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(context.Context, *Batch) Result {
			time.Sleep(time.Second)
			return Result{OK: true}
		}
		w.addEvent()

		w.runAndStop(config(), 500*time.Millisecond)

		require.Equal(t, delivery.Delivered, w.outcomeOf(1))
	})
}

func TestStopWithoutAQuorumSaysThatItIsNotDrained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.propose = func([]Outcome) error { return errRejected }
		w.addEvent()
		stop := w.start(config())
		time.Sleep(time.Second)

		began := time.Now()
		require.ErrorIs(t, stop(), ErrNotDrained)
		require.Less(t, time.Since(began), 10*time.Second)
	})
}

func TestSinkThatIgnoresCancellationIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(context.Context, *Batch) Result {
			time.Sleep(time.Hour)
			return Result{OK: true}
		}
		w.addEvent()
		stop := w.start(config())
		time.Sleep(time.Second)

		began := time.Now()
		stopCleanly(t, stop)
		require.Less(t, time.Since(began), 10*time.Second)

		// The sink's late success is ignored.
		time.Sleep(2 * time.Hour)
		require.Equal(t, stillPending, w.outcomeOf(1))
	})
}

func TestSourceErrorsAreRetriedWithoutASpin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		asked := 0
		w.source = func() error {
			asked++
			return errRejected
		}
		w.addEvent()

		stop := w.start(config())
		time.Sleep(time.Minute)

		w.locked(func() {
			require.Less(t, asked, 25)
			w.source = nil
		})
		time.Sleep(time.Minute)
		stopCleanly(t, stop)
		require.Equal(t, delivery.Delivered, w.outcomeOf(1))
	})
}

func TestConfigThatWouldRetryForEverIsRejected(t *testing.T) {
	w := newHarness(t)
	for name, change := range map[string]func(*Config){
		"no backoff":  func(c *Config) { c.Emitter.Retry.Backoff.Min = 0 },
		"no budget":   func(c *Config) { c.Emitter.Retry.TTL = 0 },
		"no semantic": func(c *Config) { c.Semantics = "" },
	} {
		cfg := config()
		change(&cfg)
		err := Run(t.Context(), cfg, w.deps(cfg))
		require.Error(t, err, name)
	}

	require.Error(t, Run(t.Context(), config(), Deps{}))
}
