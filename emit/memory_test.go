package emit

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/emit/budget"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// budgetForBatches returns a default budget, except that it has room for only so many tracked batches.
func budgetForBatches(batches int) *budget.Budget {
	b := budget.New(budget.DefaultBytes)
	b.Tracked = budget.NewPool(batches * trackedBytes)
	return b
}

// testNode is a set of emitters that share a budget.
type testNode struct {
	t        *testing.T
	budget   *budget.Budget
	emitters []*harness
	stops    []func() error
}

const testBudget = 4 << 20

// withNode runs test in virtual time. Afterwards it stops the emitters, which must give everything back.
func withNode(t *testing.T, test func(t *testing.T, n *testNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &testNode{t: t, budget: budget.New(testBudget)}
		defer func() {
			for _, stop := range n.stops {
				assert.NoError(t, stop())
			}
			assert.Zero(t, n.budget.Used())
		}()
		test(t, n)
	})
}

// backlog is a number of events, and the bytes of data in each.
type backlog struct{ events, size int }

// startEmitter starts an emitter with a backlog, whose events have four keys.
func (n *testNode) startEmitter(order spec.Order, b backlog, deliver func(context.Context, *Batch) Result) *harness {
	w := backlogOf(n.t, b.events)
	w.budget = n.budget
	w.deliver = deliver
	data := make([]byte, b.size)
	for i := range w.batches {
		w.batches[i].Deliveries[0].Event.Data = data
		w.batches[i].Deliveries[0].OrderKey = uint64(1 + i%4)
	}

	cfg := webhookDefaults()
	cfg.Order = order
	n.emitters = append(n.emitters, w)
	n.stops = append(n.stops, w.start(cfg))
	return w
}

// runBlocked starts an emitter whose backlog waits behind a failing batch. Its batches have two keys, so they cannot spill.
func (n *testNode) runBlocked(batches int) {
	w := n.startEmitter(spec.OrderKey, backlog{events: 0, size: 0}, alwaysRespond(transientFailure()))
	for range batches {
		w.addBatchWithKeys(1, 2)
	}
}

// held returns the payload and the number of batches that the emitters hold. It does not rely on their own counts.
func (n *testNode) held() (payload, batches int) {
	synctest.Wait()
	for _, w := range n.emitters {
		w.inLoop(func(r *runner) {
			for _, batch := range r.admitted.all() {
				if batch.deliveries != nil || batch.phase == phaseSending || batch.phase == phaseRetrying {
					payload += batch.bytes
				}
				if batch.phase != phaseFinished {
					batches++
				}
			}
		})
	}
	return payload, batches
}

// The emitters of a node share one memory budget. Their payloads and their bookkeeping must each stay within half of it,
// both during an outage and while they all catch up.
func TestTheBudgetHoldsWhileAllDestinationsFailAndWhenAllReturn(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		withNode(t, func(t *testing.T, n *testNode) {
			const emitters, events = 20, 400
			var up atomic.Bool
			for range emitters {
				n.startEmitter(order, backlog{events: events, size: 20 << 10}, func(ctx context.Context, b *Batch) Result {
					if !up.Load() {
						return transientFailure()
					}
					return acceptAfter(100*time.Millisecond)(ctx, b)
				})
			}

			requireWithinBudgetForSeconds := func(seconds int) {
				for range seconds {
					payload, batches := n.held()
					require.LessOrEqual(t, payload, testBudget/2, order)
					require.LessOrEqual(t, (batches-emitters*ownCapacity)*trackedBytes, testBudget/2, order)
					time.Sleep(time.Second)
				}
			}

			requireWithinBudgetForSeconds(20)
			payload, _ := n.held()
			require.Less(t, payload, emitters*50<<10, "an emitter that cannot send keeps at most its latest probes")

			up.Store(true)
			requireWithinBudgetForSeconds(120)
			for _, w := range n.emitters {
				require.Equal(t, events, w.resolvedCount(), order)
			}
		})
	}
}

func TestAnEmitterThatCannotSendDropsItsPayloadsEvenIfThereIsRoom(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.startEmitter(spec.OrderKey, backlog{events: 100, size: 1000}, alwaysRespond(transientFailure()))
		time.Sleep(10 * time.Second)

		payload, batches := n.held()
		require.Zero(t, payload)
		require.Equal(t, 100, batches)
	})
}

// Attempts that hang can take all of the node's shared memory, but only until they first time out. After that, a healthy
// emitter runs at full speed beside them.
func TestHangingDestinationsDelayAHealthyOneByAtMostOneTimeout(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey} {
		withNode(t, func(t *testing.T, n *testNode) {
			// Let each emitter take all the memory it can before the next one starts. If they all started together, each might
			// get just one attempt, which would leave room for the healthy one.
			for range 20 {
				n.startEmitter(order, backlog{events: 300, size: 1000}, timeOut)
				synctest.Wait()
			}
			time.Sleep(time.Millisecond)

			first := n.startEmitter(order, backlog{events: 50, size: 1000}, acceptAfter(10*time.Millisecond))
			require.True(t, first.statusAt(time.Second).AwaitsMemory, "the hanging attempts have taken all of it")
			time.Sleep(webhookTimeout)
			require.Equal(t, 50, first.resolvedCount())

			// Once they are known to hang, they cost nothing.
			time.Sleep(time.Minute)
			later := n.startEmitter(order, backlog{events: 1000, size: 1000}, acceptAfter(10*time.Millisecond))
			time.Sleep(4 * time.Second)
			require.Equal(t, 1000, later.resolvedCount())
		})
	}
}

// A batch of twice the node's memory budget is still sent, because one emitter at a time may overdraw the budget. A hanging
// emitter delays it by only one timeout.
func TestABatchLargerThanTheBudgetGetsThroughBesideBusyAndHangingEmitters(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.startEmitter(spec.OrderNone, backlog{events: 10, size: 2 * testBudget}, timeOut)
		busy := n.startEmitter(spec.OrderNone, backlog{events: 2000, size: 1000}, acceptAfter(time.Second))
		time.Sleep(time.Second)

		large := []*harness{
			n.startEmitter(spec.OrderNone, backlog{events: 3, size: 2 * testBudget}, acceptAfter(time.Second)),
			n.startEmitter(spec.OrderTotal, backlog{events: 3, size: 2 * testBudget}, acceptAfter(time.Second)),
		}
		time.Sleep(webhookTimeout + 7*time.Second)

		for _, w := range large {
			require.Equal(t, 3, w.resolvedCount())
		}
		require.Greater(t, busy.resolvedCount(), 200, "small batches did not wait for them")
	})
}

// Each Run may track a few batches without the node's shared budget. That is enough for full speed when the budget has
// nothing left.
func TestAHealthyEmitterKeepsItsSpeedWithoutAnyReservedCapacity(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.budget = budgetForBatches(0)
		w := n.startEmitter(spec.OrderNone, backlog{events: 3200, size: 10}, acceptAfter(time.Millisecond))

		// With 16 slots and 1 ms for each event, the backlog takes 200 ms.
		time.Sleep(210 * time.Millisecond)

		require.Len(t, w.sentIDs(), 3200)
	})
}

// Capacity is the shared memory for tracking unresolved batches. Failing emitters may take only a part of it, so another
// emitter can still track its delayed events.
func TestFailingEmittersLeaveCapacityForDelayedEvents(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		for range 10 {
			n.runBlocked(1000)
		}
		time.Sleep(10 * time.Second)
		require.True(t, slices.ContainsFunc(n.emitters, func(w *harness) bool { return w.statusAt(11 * time.Second).OutOfCapacity }))

		// These need twice the capacity that a Run has without the node's budget.
		const reminders = 2 * ownCapacity * delaysPerBatch
		w := backlogOf(t, 0)
		w.budget = n.budget
		for range reminders {
			w.addDelayedEvent(time.Hour)
		}
		defer stopCleanly(t, w.start(config()))

		require.Equal(t, reminders, w.statusAt(time.Second).Delayed)
	})
}

func TestADroppedPayloadThatCannotBeReadIsLoggedOnceAndSentLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := backlogOf(t, 1)
		cfg := config()

		// A 429 makes the event wait long enough to lose its payload, and the log is unreadable when the retry is due.
		w.acceptOnlyIf(0, tooManyRequests(10*time.Second), func(Delivery) bool { return time.Since(w.began) > 0 })
		w.source = func() error {
			if elapsed := time.Since(w.began); elapsed > 5*time.Second && elapsed < 30*time.Second {
				return errRejected
			}
			return nil
		}

		log := w.runAndLog(cfg, time.Minute)

		require.Equal(t, 1, strings.Count(log, "cannot be read"))
		require.Equal(t, 1, strings.Count(log, "can be read again"))
		require.Zero(t, w.pending())
	})
}

// Capacity is the shared memory for tracking unresolved batches. After large failing backlogs have taken all that they may,
// enough remains for an emitter to read past a few failing events.
func TestLargeFailingBacklogsLeaveCapacityToPassAFewFailingEvents(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		n.budget = budgetForBatches(8000)
		for i := range 4 {
			n.runBlocked(5000 / (i + 1))
			time.Sleep(3 * time.Second)
		}

		// This emitter must track 100 failing events, which is more than its own capacity, to reach the 100 good ones.
		w := n.startEmitter(spec.OrderNone, backlog{events: 200, size: 10}, func(_ context.Context, b *Batch) Result {
			if b.First <= 100 {
				return transientFailure()
			}
			return Result{OK: true}
		})
		time.Sleep(15 * time.Minute)

		require.Equal(t, 100, w.resolvedCount())
	})
}

// The retry of event 1 needs much of the memory for attempts. It must get that soon, although a long backlog of small events
// competes for it.
func TestALargeRetryIsNotPassedForeverBySmallFirstAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := backlogOf(t, 2000)
		w.budget = budget.New(testBudget)
		w.batches[0].Deliveries[0].Event.Data = make([]byte, 600<<10)

		// The small attempts end at different times, so some of them always hold memory.
		w.deliver = func(ctx context.Context, b *Batch) Result {
			if b.First == 1 && b.Prior.Attempts == 0 {
				return transientFailure()
			}
			return acceptAfter(time.Second+time.Duration(b.First)*time.Millisecond)(ctx, b)
		}

		defer stopCleanly(t, w.start(webhookDefaults()))
		time.Sleep(10 * time.Second)

		require.NotEqual(t, stillPending, w.outcomeOf(1))
	})
}

func TestDestinationsThatHangOnlySometimesLeaveMemoryToAHealthyOne(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		for range 20 {
			n.startEmitter(spec.OrderNone, backlog{events: 300, size: 1000}, func(ctx context.Context, b *Batch) Result {
				if b.First%4 == 0 {
					return timeOut(ctx, b)
				}
				return Result{OK: true}
			})
		}
		time.Sleep(2 * time.Minute)

		healthy := n.startEmitter(spec.OrderNone, backlog{events: 1000, size: 1000}, acceptAfter(10*time.Millisecond))
		time.Sleep(4 * time.Second)

		require.Equal(t, 1000, healthy.resolvedCount())
	})
}

// Emitters whose destinations keep hanging wait in line for a limited share of the node's memory. A single timeout must not
// put an emitter into that line, so its retry is on time.
func TestOneTimeoutDoesNotPutAnEmitterInLineBehindDeadDestinations(t *testing.T) {
	withNode(t, func(t *testing.T, n *testNode) {
		for range 40 {
			n.startEmitter(spec.OrderNone, backlog{events: 50, size: 1000}, timeOut)
		}
		time.Sleep(4 * time.Minute)

		w := n.startEmitter(spec.OrderNone, backlog{events: 1, size: 1000}, func(ctx context.Context, b *Batch) Result {
			if b.Prior.Attempts == 0 {
				return timeOut(ctx, b)
			}
			return Result{OK: true}
		})
		time.Sleep(webhookTimeout + 3*time.Second)

		require.Equal(t, 1, w.resolvedCount())
	})
}

// While dead letters cannot be written to disk, their payloads are dropped from memory. Once the disk works, they are read
// from the log again and written in full.
func TestDeadLettersThatWaitForTheVolumeHoldNoPayloadAndAreWrittenWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := backlogOf(t, 0)
		cfg := config()
		w.budget = budget.New(testBudget)
		w.deliver = alwaysRespond(Result{Class: delivery.ClassPermanent, Status: 400})
		w.write = func() error { return errRejected }

		// The poison splits the batch into two letters, one of them with a gap.
		const size = 100 << 10
		w.addBatchOf(3)
		for i := range 3 {
			w.batches[0].Deliveries[i].Event.Data = make([]byte, size)
		}
		w.batches[0].Deliveries[1].Poison = true

		defer stopCleanly(t, w.start(cfg))
		require.NotEmpty(t, w.statusAt(time.Minute).Blocked)
		synctest.Wait()
		require.Less(t, w.budget.Used(), keptUnwritten)

		w.locked(func() { w.write = nil })
		require.Empty(t, w.statusAt(2*time.Minute).Blocked)

		require.Equal(t, delivery.Dead, w.outcomeOf(1))
		require.Equal(t, delivery.Poison, w.outcomeOf(2))
		require.Equal(t, delivery.Dead, w.outcomeOf(3))
		require.Len(t, w.sentIDs(), 1, "the rejected events were not sent again")
		require.Len(t, w.letters, 3)
		for _, l := range w.letters {
			require.Len(t, l.Event.Data, size)
		}
		require.Zero(t, w.budget.Used())
	})
}

// A Run whose emitter has moved ends without handling the results of its attempts. If it kept their memory, the pool would
// shrink with every forced move.
func TestARunThatEndsAbruptlyReturnsTheMemoryOfItsHangingAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := backlogOf(t, 100)
		w.budget = budget.New(testBudget)
		w.deliver = timeOut

		// Reject a commit while attempts are running, which by then come from the pool for hanging ones.
		w.propose = func([]Outcome) error {
			if w.budget.Hanging.Used() > 0 {
				return ErrStaleEpoch
			}
			return nil
		}
		stop := w.start(webhookDefaults())
		time.Sleep(10 * time.Minute)

		require.ErrorIs(t, stop(), ErrStaleEpoch)
		require.Zero(t, w.budget.Used())
	})
}
