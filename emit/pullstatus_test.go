package emit

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

func TestTheCountsOfAQueueAddUpEvenIfItsOwnerIsBehind(t *testing.T) {
	for pending, want := range map[uint64][3]uint64{9: {4, 3, 2}, 5: {0, 3, 2}, 4: {0, 3, 1}, 2: {0, 2, 0}, 0: {}} {
		var got [3]uint64
		got[0], got[1], got[2] = (&QueueStatus{Leased: 3, Delayed: 2}).Divide(pending)
		require.Equal(t, want, got)
	}
}

func TestAnEventWaitsForAWorkerFromItsAcceptanceOrTheEndOfItsDelayOrLease(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		readyFor := func(seconds time.Duration) {
			t.Helper()
			require.Equal(t, seconds*time.Second, q.status().Queue.ReadyFor)
		}
		q.put(1)
		q.put(1, queueDelay(12))
		q.pass(10 * time.Second)
		q.run()
		readyFor(10)
		q.receive(1, 5*time.Second)
		readyFor(0)
		q.pass(10 * time.Second)
		readyFor(8)
		q.gives(1, 2)
		q.pass(63 * time.Second)
		q.put(1)
		readyFor(3)
	})
}

func TestTheStatusAndTheGaugesOfAQueueShowWhatItsWorkersDo(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Pending = func() uint64 { return q.pendingIn(1, 7) }
		q.put(6)
		q.put(1, queueDelay(60))
		q.run()
		q.receive(3, time.Hour)
		q.pass(time.Second)
		q.acknowledge(2, 1)
		q.pass(time.Second)
		s := q.status()
		require.Equal(t, &QueueStatus{Leased: 2, Delayed: 1, ReadyFor: 2 * time.Second, LastReceive: q.began, FirstReceives: 3}, s.Queue)
		require.Equal(t, []any{2, q.began.Add(time.Second)}, []any{s.InFlight, s.LastSuccess})
		for state, want := range map[string]float64{"waiting": 3, "leased": 2, "delayed": 1} {
			require.Equal(t, want, testutil.ToFloat64(q.metrics.queued.WithLabelValues("ch", "em", state)), state)
		}
		require.Equal(t, 2.0, testutil.ToFloat64(q.metrics.queueWait))
		require.Equal(t, 3.0, testutil.ToFloat64(q.metrics.receives))
	})
}

func TestAQueueNamesTheOldestOfTheEventsThatWereReceivedOften(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		often := func(n int, example uint64) {
			t.Helper()
			s := q.status().Queue
			require.Equal(t, []any{n, queuePosition(example)}, []any{s.Often, s.Example})
		}
		q.put(9)
		q.leasedBefore(1, OftenReceived-1, 0)
		for seq := uint64(2); seq <= 9; seq++ {
			q.leasedBefore(seq, OftenReceived, time.Hour)
		}
		q.run()
		often(8, 2)
		q.gives(1)
		often(9, 1)
		q.acknowledge(1, OftenReceived)
		often(8, 2)
	})
}
