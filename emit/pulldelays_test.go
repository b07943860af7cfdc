package emit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestDelaysEndOnTimeAndEqualOnesInTheOrderOfTheLog(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.run()
		q.pass(300 * time.Millisecond)
		sent := time.Now()
		for _, seconds := range []int{3, 1, 2, 1, 3, 2, 1, 0} {
			q.put(1, queueDelay(seconds))
		}
		for seconds, want := range [][]uint64{{8}, {2, 4, 7}, {3, 6}, {1, 5}} {
			require.True(t, <-q.watch("n1"))
			require.Equal(t, time.Duration(seconds)*time.Second, time.Since(sent))
			q.gives(want...)
		}
	})
}

func TestManyDelayedEventsHideNoLaterOneAndCountAsWaitingOnceTheyAreDue(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		const each = 400
		q.cfg.MaxWaiting = each
		q.put(3*each, func(d *Delivery) { queueDelay(3 - int(d.Seq%3))(d) })
		q.put(1)
		q.run()
		require.Equal(t, []uint64{3*each + 1}, q.receive(MaxReceive, time.Hour))
		for left := 3; left >= 0; left-- {
			require.Equal(t, left*each, q.status().Queue.Delayed)
			q.pass(time.Second)
		}
		require.EqualValues(t, 3*each, q.receiveAll(3*each))
		q.gives()
	})
}

func TestADelayHoldsBackNeitherPoisonNorAnEventThatWasReceivedBefore(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Delay = spec.Duration(time.Hour)
		q.put(1, func(d *Delivery) { d.Poison = true })
		q.put(1, func(d *Delivery) { d.Foreign = true })
		q.put(2)
		q.leasedBefore(3, 1, 0)
		q.run()
		q.pass(time.Second)
		q.gives(3)
		require.Equal(t, []delivery.Kind{delivery.Poison, delivery.Filtered}, []delivery.Kind{q.kind(1), q.kind(2)})
	})
}

func TestAnEventWithoutADelayIsReadyEvenIfTheOwnersClockIsBehind(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey} {
		queueTest(t, func(_ *testing.T, q *queueHarness) {
			q.cfg.Order, q.cfg.Now = order, func() time.Time { return time.Now().Add(-time.Hour) }
			q.put(1)
			q.run()
			q.gives(1)
		})
	}
}

func TestAnEventThatIsReadAfterItsDelayDoesNotOvertakeADelayedOneOfItsKey(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.cfg.Order, q.cfg.Emitter.Delay = spec.OrderKey, spec.Duration(time.Second)
		q.put(readyAhead)
		q.put(1, queueKey(7))
		q.run()
		q.set(func() { q.readTakes = 2 * time.Second })
		q.put(1, queueKey(7))
		q.set(func() { q.readTakes = 0 }) // only that read is slow
		q.pass(2 * time.Second)
		q.receiveAll(readyAhead)
		q.gives(readyAhead + 1)
	})
}

func TestADelayedEventIsNotTheOldestUntilItIsDueButHoldsTheWindow(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		oldest := func(second time.Duration) {
			t.Helper()
			require.Equal(t, second*time.Second, q.status().Oldest.Sub(q.began))
		}
		q.cfg.Window = 4
		q.run()
		for _, seconds := range []int{10, 50, 30, 40, 0, 0} {
			q.put(1, queueDelay(seconds))
			require.Zero(t, q.status().Oldest)
			q.pass(time.Second)
		}
		q.gives()
		q.pass(6 * time.Second)
		oldest(10)
		q.gives(1)
		q.acknowledge(1, 1)
		q.gives(5)
	})
}

func TestTheDeadLetterOfADelayedEventHasItsPayloadAndItsBatchID(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Retry.MaxAttempts = 1
		q.put(1, queueDelay(1))
		q.run()
		q.pass(time.Second)
		q.receive(1, 0)
		q.halt()
		require.Len(t, q.letters, 1)
		require.Equal(t, []string{"e1", "c1"}, []string{q.letters[0].Event.ID, q.letters[0].BatchID})
	})
}

func TestDelaysThatHaveTakenAllTheCapacityStillEnd(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.budget = trackingOnly(0)
		r := q.idleRunner(q.cfg)
		for seq := uint64(1); r.hasCapacity(); seq++ {
			r.delays.heap.Push(delayed{first: seq})
		}
		wait, ok := r.nextDelay()
		require.True(t, ok && wait < 0)
	})
}

func TestTheMemoryOfDelaysIsGivenBackInAFewSteps(t *testing.T) {
	h, sizes := make(delayHeap, 20_000), map[int]bool{}
	for len(h) > 0 && len(sizes) < 5 {
		h.Pop()
		sizes[cap(h)] = true
	}
	require.Zero(t, len(h))
	require.Less(t, cap(h), 2000)
}
