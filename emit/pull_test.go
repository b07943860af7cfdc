package emit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestALeaseCountsFromItsCommitAndEndsOnTime(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.commitTakes = 3100 * time.Millisecond
		q.put(1)
		q.run()
		require.Len(t, q.receive(1, time.Second), 1)
		require.Equal(t, Outcome{
			First:      1,
			Last:       1,
			Kind:       delivery.Failed,
			Class:      delivery.ClassLease,
			Attempts:   1,
			At:         q.began,
			RetryAfter: time.Second,
			Reason:     delivery.LeaseBegun("ann", time.Second),
		}, q.lastOutcome(), "the worker gets its response after the commit")
		require.True(t, <-q.watch("n1"))
		require.Equal(t, 4100*time.Millisecond, time.Since(q.began))
	})
}

func TestALeaseDoesNotEndWhileAChangeOfItIsBeingCommitted(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(1)
		q.run()
		q.receive(1, time.Second)
		q.set(func() { q.commitTakes = 3 * time.Second })
		for _, rest := range []time.Duration{time.Second, 2 * time.Second} {
			go func() {
				_, _ = q.control.Settle(t.Context(), "ann", []Settlement{{Receipt: Receipt{1, 1}, Lease: rest}})
			}()
			q.pass(0)
		}
		require.True(t, <-q.watch("n1"))
		require.Equal(t, (3+3+2)*time.Second, time.Since(q.began))
	})
}

func TestSettlementsOfOneEventInOneCallApplyInOrder(t *testing.T) {
	r := Receipt{1, 1}
	extend, giveBack, acknowledge := Settlement{Receipt: r, Lease: time.Second}, Settlement{Receipt: r}, Settlement{Receipt: r, Acknowledge: true}
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(1)
		q.run()
		q.gives(1)
		require.Equal(t, []Settled{Done, Done}, q.settle(giveBack, extend))
		require.Equal(t, 1, q.status().InFlight)
		require.Equal(t, []Settled{Done, Done}, q.settle(extend, giveBack))
		require.Zero(t, q.status().InFlight)
		q.set(func() { q.commitTakes = time.Second })
		require.Equal(t, []Settled{Done, Done, NotPending, NotPending}, q.settle(extend, acknowledge, acknowledge, extend))
		require.Equal(t, delivery.Delivered, q.kind(1), "the worker gets its response after the commit")
		require.Equal(t, "to ann", q.lastOutcome().Reason)
		q.pass(time.Minute)
		q.gives()
	})
}

func TestGivingBackAnEventWhoseLeaseHasEndedCommitsNothing(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(1)
		q.run()
		q.gives(1)
		q.pass(time.Minute)
		require.Equal(t, Done, q.change(1, 1, 0))
		require.Len(t, q.events(), 1)
	})
}

func TestTheHistoryOfAnEventHasOneEntryForEachReceive(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		begun := delivery.LeaseBegun("ann", time.Minute)
		q.put(1)
		q.run()
		q.gives(1)
		q.pass(time.Minute)
		require.Equal(t, []string{delivery.LeaseEnded(begun)}, q.failures(1))
		q.change(1, 1, time.Second)
		require.Empty(t, q.failures(1), "the lease goes on after all")
		q.pass(time.Second)
		q.gives(1)
		q.change(1, 2, 0)
		require.Equal(t, []string{delivery.LeaseEnded(delivery.LeaseChanged(begun, time.Second)), delivery.LeaseChanged(begun, 0)}, q.failures(1))
	})
}

func TestANewOwnerWhoseClockIsBehindDoesNotLengthenALease(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(1)
		q.leasedBefore(1, 1, time.Second)
		q.cfg.Now = func() time.Time { return time.Now().Add(-time.Hour) }
		q.run()
		require.True(t, <-q.watch("n1"))
		require.Equal(t, time.Second, time.Since(q.began))
	})
}

func TestNewAndReturnedEventsTakeTurns(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.put(8)
		q.run()
		for i := range 3 {
			q.receive(1, time.Duration(3-i)*time.Second)
		}
		q.pass(3 * time.Second)
		q.gives(3, 4, 2, 5, 1, 6, 7, 8)
	})
}

func TestEventsThatWereReceivedBeforeTheChannelWasOrderedFallIntoLine(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(7, queueKey(7))
		for seq, lease := range map[uint64]time.Duration{1: time.Hour, 2: time.Hour, 3: time.Hour, 4: 0} {
			q.leasedBefore(seq, 1, lease)
		}
		q.prior[5], q.prior[6] = Prior{Attempts: 1}, Prior{Attempts: 1, Class: delivery.ClassTransient}
		q.cfg.Order = spec.OrderKey
		q.run()
		for _, seq := range []uint64{2, 1, 3} {
			q.gives()
			require.Equal(t, Done, q.acknowledge(seq, 1))
		}
		for seq := uint64(4); seq <= 6; seq++ {
			q.gives(seq)
			q.acknowledge(seq, 2)
		}
		q.gives(7)
	})
}

func TestAQueueReadsOnlyAsFarAheadAsItsWorkersNeed(t *testing.T) {
	for name, c := range map[string]struct{ bytes, ahead int }{
		"small": {1000, readyAhead}, "large": {readyBytes / 16, 16}, "huge": {readyBytes / 4, MaxReceive},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.put(c.ahead+5, queueWeight(c.bytes))
			q.commitTakes = time.Second
			q.run()
			require.EqualValues(t, c.ahead, queueField(q, &q.read))
			go func() { _, _ = q.control.Receive(t.Context(), Receive{Most: 1, Lease: time.Hour}) }()
			q.pass(0)
			require.EqualValues(t, c.ahead+1, queueField(q, &q.read), "it reads on during the commit")
			q.pass(time.Second)
			require.Zero(t, queueField(q, &q.loads), "no event is read twice")
			q.run()
			require.EqualValues(t, c.ahead+1, q.receiveAll(c.ahead))
			require.Zero(t, queueField(q, &q.loads))
		})
	}
}

// receiveAll receives n events, and returns the last.
func (q *queueHarness) receiveAll(n int) (last uint64) {
	for n > 0 {
		got := q.receive(min(n, MaxReceive), time.Hour)
		require.NotEmpty(q.t, got)
		n, last = n-len(got), got[len(got)-1]
	}
	return last
}

func TestLeasedAndBlockedEventsLeaveTheMemoryToOthers(t *testing.T) {
	queueCase(t, "leased by an earlier owner", func(t *testing.T, q *queueHarness) {
		q.cfg.MemoryBytes = 4000
		q.put(4, queueWeight(1000))
		q.leasedBefore(1, 1, time.Hour)
		q.leasedBefore(2, 1, time.Hour)
		q.run()
		q.gives(3, 4)
		require.Zero(t, q.loads)
	})
	queueCase(t, "blocked", func(_ *testing.T, q *queueHarness) {
		q.cfg.MemoryBytes, q.cfg.Order = 4000, spec.OrderKey
		q.put(9, queueKey(1), queueWeight(1000))
		q.put(1, queueKey(2))
		q.run()
		q.gives(1, 10)
	})
}

func TestALongRunOfOneKeyIsPassedOnlyOnceAWorkerHasItsHead(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		const long = modestCapacity/2 + 5
		q.cfg.Order = spec.OrderKey
		q.put(long, queueKey(1))
		q.put(3 * MaxReceive)
		q.run()
		require.EqualValues(t, 1+modestCapacity/2, queueField(q, &q.read))
		q.gives(1)
		require.EqualValues(t, long+MaxReceive, queueField(q, &q.read), "enough for one receive")
	})
}

func TestEventsThatWorkersHaveTriedDoNotHideLaterOnes(t *testing.T) {
	for name, c := range map[string]struct {
		lease       time.Duration
		maxAttempts int
	}{"leased": {time.Hour, 0}, "returned": {0, 0}, "parked": {0, 1}} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.cfg.MaxWaiting, q.cfg.Order, q.cfg.Emitter.Retry.MaxAttempts = 4, spec.OrderKey, c.maxAttempts
			q.put(4, func(d *Delivery) { d.OrderKey = d.Seq })
			q.run()
			q.receive(4, c.lease)
			q.put(3)
			require.Subset(t, q.receive(MaxReceive, time.Hour), []uint64{5, 6, 7})
		})
	}
}

func TestAKeyWithMoreEventsThanAQueueTracksKeepsItsOrderAndHidesNoOther(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second} {
		queueCase(t, delay.String(), func(_ *testing.T, q *queueHarness) {
			const long = 4 * spillLane
			q.cfg.MaxWaiting, q.cfg.Order, q.cfg.Emitter.Delay = long/2, spec.OrderKey, spec.Duration(delay)
			q.put(long, queueKey(1))
			q.put(1, queueKey(2))
			q.run()
			q.pass(delay)
			q.put(1, queueKey(3))
			q.pass(delay)
			q.gives(1, long+1, long+2)
			for seq := uint64(1); seq < long; seq++ {
				q.acknowledge(seq, 1)
				q.gives(seq + 1)
			}
			q.acknowledge(long, 1)
			q.gives()
		})
	}
}

func TestANewOwnerSearchesForTheEventOfAReceiptUnlessItIsResolved(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		const far = readyAhead + 50
		q.cfg.MaxWaiting = readyAhead + 20
		q.put(far + 5)
		q.leasedBefore(far, 1, time.Hour)
		q.discard(far + 1)
		q.run()
		require.Equal(t, NotPending, q.acknowledge(far+1, 1))
		require.EqualValues(t, readyAhead, queueField(q, &q.read))
		require.Equal(t, Done, q.acknowledge(far, 1))
		require.Zero(t, q.status().Queue.Delayed, "the events on the way are ready")
		// They are read again while the reader goes on, so the four events behind them may be received first.
		require.Contains(t, []uint64{far - 1, far + 5}, q.receiveAll(far-1+4))
		q.gives()
	})
}

func TestAQueueKeepsNothingOfEventsThatHaveLeft(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.spend(1)
		q.put(1)
		q.gives(2)
		q.acknowledge(2, 1)
		var p *pull
		require.NoError(t, q.control.call(t.Context(), func(r *runner) { p = r.mode.(*pull) }))
		q.halt()
		require.Empty(t, p.messages)
		require.Zero(t, p.counts)
		require.Zero(t, p.run.deps.Budget.Used())
	})
}
