package emit

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// joiningSink is the harness as a sink that asks for joins.
type joiningSink struct{ *harness }

func (joiningSink) JoinsBatches() bool { return true }

// joinConfig has the defaults of a plugin.
func joinConfig(order spec.Order) Config {
	cfg := config()
	cfg.Order = order
	cfg.OnKeyFailure = "skip"
	cfg.Emitter.Kind = spec.KindPlugin
	cfg.Emitter.Concurrency = 16
	cfg.Emitter.Batch = spec.Batch{Events: 1000, Bytes: 8 << 20}
	return cfg
}

// distantDestination makes one transaction at a time, in 200 ms, as Kafka does with a round trip of 80 ms.
func distantDestination(response func(*Batch) Result) func(context.Context, *Batch) Result {
	turn := make(chan struct{}, 1)
	return func(_ context.Context, b *Batch) Result {
		turn <- struct{}{}
		defer func() { <-turn }()
		time.Sleep(200 * time.Millisecond)
		return response(b)
	}
}

// count returns the number of events with the given final outcome.
func (w *harness) countOutcomes(kind delivery.Kind) (n int) {
	w.locked(func() {
		for _, k := range w.resolved {
			if k == kind {
				n++
			}
		}
	})
	return n
}

// For a sink that allows it, the emitter joins waiting batches into attempts of up to 1000 events. A destination that takes
// 200 ms per attempt thus gets 3000 small batches within 20 seconds.
func TestABacklogOfSmallBatchesDrainsAtTheSpeedOfFullOnes(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		t.Run(string(order), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				cfg := joinConfig(order)
				w.forgetful = true
				w.deliver = distantDestination(func(b *Batch) Result {
					assert.LessOrEqual(t, len(b.Deliveries), 1000)
					return Result{OK: true}
				})
				for i := range uint64(3000) { // alone, they would take ten minutes
					w.addBatchWithKeys(1+i%50, 1+i%7)
				}

				stop := w.startWith(cfg, joiningSink{w})
				time.Sleep(20 * time.Second)
				require.Equal(t, 6000, w.countOutcomes(delivery.Delivered))
				stopCleanly(t, stop)
			})
		})
	}
}

// Several batches are sent in one attempt only if the sink implements JoinsBatches. This one does not, so each batch gets
// its own.
func TestOnlyASinkThatAsksGetsJoinedBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = distantDestination(func(*Batch) Result { return Result{OK: true} })
		for range 100 {
			w.addBatchOf(2)
		}

		w.runAndStop(joinConfig(spec.OrderTotal), time.Minute)

		require.Len(t, w.sends, 100)
	})
}

// Under at-most-once, batches are not joined into one attempt even if the sink allows it. The failure at event 101 thus
// loses only the two events of its batch.
func TestAFailureInAnAtMostOnceChannelLosesOnlyOneBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := joinConfig(spec.OrderTotal)
		cfg.Semantics = spec.AtMostOnce
		w.deliver = distantDestination(func(b *Batch) Result {
			if b.First <= 101 && 101 <= b.Last {
				return transientFailure()
			}
			return Result{OK: true}
		})
		for range 100 {
			w.addBatchOf(2)
		}

		stop := w.startWith(cfg, joiningSink{w})
		time.Sleep(time.Minute)
		stopCleanly(t, stop)

		require.Equal(t, 2, w.countOutcomes(delivery.Lost))
		require.Equal(t, 198, w.countOutcomes(delivery.Delivered))
	})
}

// Batches are joined into larger attempts, and every attempt that contains event 701 fails as a whole. The emitter must
// narrow that down, so that only the two events of its batch become dead letters.
func TestAnEventThatFailsWholeAttemptsCostsOnlyItsOwnBatch(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderTotal} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := joinConfig(order)
			cfg.Emitter.Retry.MaxAttempts = 1
			w.deliver = distantDestination(func(b *Batch) Result {
				for _, d := range b.Deliveries {
					if d.Seq == 701 {
						return Result{Class: delivery.ClassPermanent, Reason: "crashed"}
					}
				}
				return Result{OK: true}
			})
			for range 500 {
				w.addBatchOf(2)
			}

			stop := w.startWith(cfg, joiningSink{w})
			time.Sleep(time.Minute)
			stopCleanly(t, stop)

			require.Equal(t, 998, w.countOutcomes(delivery.Delivered))
			require.Len(t, w.letters, 2)
			require.Equal(t, "c701", w.letters[1].BatchID, "a batch keeps its id")
		})
	}
}

// flakyPlugin is a destination that fails at random, and follows the protocol of plugins. Events whose number is a multiple
// of 37 are always rejected.
type flakyPlugin struct {
	*harness
	dice    *dice
	order   spec.Order
	written map[uint64]bool
	lastOf  map[uint64]uint64 // by lane
}

func (m *flakyPlugin) JoinsBatches() bool { return true }

func (m *flakyPlugin) Deliver(_ context.Context, b *Batch) Result {
	time.Sleep(time.Duration(m.dice.roll(300)) * time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()

	failures := map[uint64]sink.Failure{}
	halted := false
	for i, d := range b.Deliveries {
		assert.True(m.t, i == 0 || b.Deliveries[i-1].Seq < d.Seq, "sequence numbers ascend")
		switch {
		case halted || m.dice.roll(40) == 0:
			failures[d.Seq] = sink.Failure{Class: delivery.ClassTransient}
			halted = m.order != spec.OrderNone
		case d.Seq%37 == 0:
			failures[d.Seq] = sink.Failure{Class: delivery.ClassPermanent}
		case !m.written[d.Seq]:
			m.written[d.Seq] = true
			for _, lane := range LaneKeys(m.order, b.Deliveries[i:i+1]) {
				assert.Less(m.t, m.lastOf[lane], d.Seq, "first arrivals are in order")
				m.lastOf[lane] = d.Seq
			}
		}
	}

	switch {
	case m.dice.roll(15) == 0: // the response is lost
		return transientFailure()
	case len(failures) > 0:
		return Result{Class: delivery.ClassTransient, Failures: failures}
	}
	return Result{OK: true}
}

// The sink takes several batches per attempt, fails at random, always rejects every 37th event, and asserts the order of
// arrivals. Those events must end as dead letters, and all others must be delivered.
func TestJoinedBatchesKeepOrderAndOutcomesUnderRandomFailures(t *testing.T) {
	for seed := range uint64(36) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newHarness(t)
				cfg := joinConfig([]spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal}[seed%3])
				cfg.MemoryBytes = []int{0, 20_000}[seed/3%2]
				m := &flakyPlugin{harness: w, dice: newDice(seed, 1), order: cfg.Order, written: map[uint64]bool{}, lastOf: map[uint64]uint64{}}
				for range 150 {
					w.addBatchOf(1+m.dice.roll(3), uint64(m.dice.roll(12)), uint64(m.dice.roll(12)))
				}

				// Two Runs are stopped in the middle of the backlog, and a third finishes it.
				for _, lasts := range []time.Duration{time.Second, 2 * time.Second, 20 * time.Minute} {
					stop := w.startWith(cfg, m)
					time.Sleep(lasts)
					stopCleanly(t, stop)
				}

				for seq := uint64(1); seq <= w.batches[149].Last; seq++ {
					switch kind := w.outcomeOf(seq); {
					case seq%37 == 0:
						require.Equal(t, delivery.Dead, kind, seq)
					default:
						require.Equal(t, delivery.Delivered, kind, seq)
						require.True(t, m.written[seq], seq)
					}
				}
			})
		})
	}
}

// The event that an operator sends early need not lead the join that it ends up in.
func TestAnEventSentEarlyInAJoinGetsItsOwnResult(t *testing.T) {
	for rejected, want := range map[uint64]ReplayState{3: ReplayDelivered, 4: ReplayFailed} {
		synctest.Test(t, func(t *testing.T) {
			w := newHarness(t)
			cfg := joinConfig(spec.OrderNone)
			cfg.Emitter.Concurrency = 1
			cfg.Emitter.Delay = spec.Duration(time.Hour)
			w.control = NewControl()
			w.deliver = distantDestination(func(b *Batch) Result {
				if b.Last < rejected {
					return Result{OK: true}
				}
				return Result{Failures: map[uint64]sink.Failure{rejected: {Class: delivery.ClassPermanent, Reason: "no"}}}
			})
			w.addDelayedEvent(0)
			defer stopCleanly(t, w.startWith(cfg, joiningSink{w}))
			time.Sleep(time.Second)

			// Event 3 waits for the slot that event 2 holds, and takes event 4 along.
			w.addDelayedEvent(0)
			w.addDelayedEvent(0)
			w.addDelayedEvent(time.Hour)
			time.Sleep(50 * time.Millisecond)
			status, _ := w.control.SendNow(t.Context(), 4)

			require.Equal(t, want, status.State)
		})
	}
}
