package emit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func (w *harness) pending() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for _, c := range w.batches {
		n += len(c.Deliveries)
	}
	return uint64(n - len(w.resolved))
}

func (w *harness) deadCount() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for _, k := range w.resolved {
		if k == delivery.Dead {
			n++
		}
	}
	return n
}

// In a long outage the circuit breaker allows almost no attempts. Each event still becomes a dead letter once it has waited
// for its own retry TTL.
func TestTheBudgetEndsBehindAnOpenBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		w.addEvents(1000)
		cfg := config()
		stop := w.start(cfg)

		// The TTL is 30 minutes, so the first events are due to be given up at minute 30, and these at minute 50.
		time.Sleep(20 * time.Minute)
		w.addEvents(100)

		time.Sleep(9 * time.Minute)
		require.Zero(t, w.deadCount(), "the ttl is not over")

		// This is minute 33.
		time.Sleep(4 * time.Minute)
		synctest.Wait()
		require.Equal(t, 1000, w.deadCount())
		require.Less(t, len(w.sentIDs()), 1000, "most events are given up without an attempt")

		// These are the minutes 49 and 56.
		time.Sleep(16 * time.Minute)
		require.Equal(t, 1000, w.deadCount(), "later events keep their full ttl")
		time.Sleep(7 * time.Minute)
		synctest.Wait()
		require.Equal(t, 1100, w.deadCount())

		for _, l := range w.letters {
			require.Contains(t, l.Cause, "retry.ttl 30m0s used up")
			require.NotEmpty(t, l.Reason)
		}
		require.NoError(t, stop())
	})
}

// An outage that is shorter than the retry TTL of 30 minutes makes no dead letters. Neither does a longer one if the emitter
// parks, which means that failed events stay pending and block their keys, in the end until an operator retries them.
func TestEmitterGivesNothingUpWithinTheTTLOrWhenParking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, park := range []bool{false, true} {
			w := newHarness(t)
			var down atomic.Bool
			down.Store(true)
			w.deliver = func(context.Context, *Batch) Result {
				if down.Load() {
					return transientFailure()
				}
				return Result{OK: true, Status: 200}
			}
			for i := range 200 {
				w.addEventWithKey(uint64(i%20) + 1)
			}

			cfg := config()
			outage := 29 * time.Minute
			if park {
				cfg.Order = spec.OrderKey
				outage = 5 * time.Hour
			}

			w.control = NewControl()
			stop := w.start(cfg)
			time.Sleep(outage)
			down.Store(false)
			if park {
				time.Sleep(time.Hour)
				require.EqualValues(t, 200, w.pending())
				_, _, err := w.control.RetryAll(t.Context())
				require.NoError(t, err)
			}
			time.Sleep(10 * time.Minute)
			synctest.Wait()

			require.Zero(t, w.deadCount())
			require.Zero(t, w.pending())
			require.NoError(t, stop())
		}
	})
}

// Waiting batches drop their payloads. A retry must reserve memory before it reads one back, so that 16 concurrent retries
// cannot exceed a limit of four batches.
func TestShedPayloadCountsAgainstMemoryBeforeItIsReread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)

		// The destination records the most bytes in flight, and accepts each batch at its third attempt.
		var now, most atomic.Int64
		w.deliver = func(_ context.Context, c *Batch) Result {
			most.Store(max(most.Load(), now.Add(int64(weight(c.Deliveries)))))
			time.Sleep(time.Second)
			now.Add(-int64(weight(c.Deliveries)))
			if len(w.sendTimesOf(c.ID)) < 3 {
				return Result{Class: delivery.ClassPermanent, Cause: delivery.CausePreparation} // retried, without opening the breaker
			}
			return Result{OK: true, Status: 200}
		}

		for i := range 40 {
			w.addBatchOf(10, uint64(i)+1)
		}
		cfg := config()
		cfg.Order = spec.OrderKey
		cfg.Emitter.Concurrency = 16
		one := weight(w.batches[0].Deliveries)
		cfg.MemoryBytes = 4 * one

		stop := w.start(cfg)
		time.Sleep(2 * time.Hour)
		synctest.Wait()

		require.Zero(t, w.pending())
		require.LessOrEqual(t, most.Load(), int64(5*one), "four batches, plus the one that is always read")
		require.NoError(t, stop())
	})
}

// slowVolume takes a while for each write, and notes how much the largest was.
type slowVolume struct {
	*harness
	most int // of letters in one write; writes come one at a time
}

func (v *slowVolume) Write(ctx context.Context, letters []DeadLetter) error {
	v.most = max(v.most, len(letters))
	time.Sleep(time.Second)
	return v.harness.Write(ctx, letters)
}

// A dead letter stays in memory until it is on disk. When 200 batches are given up and the disk is slow, the emitter loads
// only as many as fit into its memory limit, which shows in the size of the largest write.
func TestLettersWaitingForTheVolumeCountAgainstMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = alwaysRespond(transientFailure())
		for range 200 {
			w.addBatchOf(10)
		}
		cfg := config()
		cfg.MemoryBytes = 4 * weight(w.batches[0].Deliveries)
		v := &slowVolume{harness: w}

		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- Run(ctx, cfg, Deps{Source: w, Proposer: w, DeadLetters: v, Lease: w, Target: w.target(cfg)})
		}()
		time.Sleep(2 * time.Hour)
		cancel()
		require.NoError(t, <-ended)

		require.Equal(t, 2000, w.deadCount())
		require.LessOrEqual(t, v.most, 50, "four batches, plus the one that is always read")
	})
}
