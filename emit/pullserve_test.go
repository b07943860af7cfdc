package emit

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestAReceiveTakesAMebibyteButAtLeastOneEvent(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second} {
		queueCase(t, delay.String(), func(_ *testing.T, q *queueHarness) {
			q.cfg.Emitter.Delay = spec.Duration(delay)
			q.put(3, queueWeight(1<<19))
			q.put(2, queueWeight(1<<20+1))
			q.run()
			q.pass(delay)
			q.gives(1, 2)
			q.gives(3)
			q.gives(4)
		})
	}
}

func TestARetriedReceiveRenewsEachOfItsLeasesThatStillLasts(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(4)
		q.run()
		q.gives(1, 2, 3, 4)
		q.change(2, 1, 0)
		q.gives(2) // to another worker
		q.acknowledge(3, 1)
		q.pass(40 * time.Second)

		var leases []Settlement
		for seq := uint64(1); seq <= 4; seq++ {
			leases = append(leases, Settlement{Receipt: Receipt{seq, 1}})
		}
		got, err := q.control.ReceiveAgain(q.patience(), Receive{Most: 4, Lease: time.Minute}, leases)
		require.NoError(t, err)
		require.Len(t, got, 2)
		require.Equal(t, []Receipt{{1, 1}, {4, 1}}, []Receipt{got[0].Receipt, got[1].Receipt})

		q.pass(40 * time.Second)
		require.Equal(t, []uint64{2}, q.receive(MaxReceive, time.Hour), "the renewed leases count from the retry")
		q.pass(30 * time.Second)
		require.ElementsMatch(t, []uint64{1, 4}, q.receive(MaxReceive, time.Hour))
	})
}

func TestAReceiveOfAllOrNoneLeasesNoPart(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.run()
		for _, want := range []int{0, 0, 3} {
			q.put(1)
			got, err := q.control.Receive(t.Context(), Receive{Most: 3, Lease: time.Hour, AllOrNone: true})
			require.NoError(t, err)
			require.Len(t, got, want)
		}
	})
}

func TestAReceiveWaitsBrieflyForEventsThatAreAcceptedButNotRead(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		ready, want     int
		readTakes, wait time.Duration
	}{
		"it has enough":            {2, 2, ms, 0},
		"a quick read fills it":    {1, 2, ms, ms},
		"a slow read does not":     {1, 1, 302 * ms, fillTimeout},
		"unless it would be empty": {0, 1, 302 * ms, 302 * ms},
		"the reader hangs":         {0, 0, time.Minute, catchUpTimeout},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.put(c.ready)
			q.leasedBefore(uint64(c.ready)+1, 1, time.Hour) // a later timer must not displace the receive's
			q.put(1)
			q.run()
			q.set(func() { q.readTakes = c.readTakes })
			q.put(1)
			require.Len(t, q.receive(2, time.Hour), c.want)
			require.Equal(t, c.wait, time.Since(q.began))
		})
	}
}

func TestTheNextOwnerReadsEachEventOfACallBeforeItSettlesThem(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.readTakes = time.Second
		q.put(2)
		q.leasedBefore(1, 1, time.Hour)
		q.leasedBefore(2, 1, time.Hour)
		q.run()
		results := q.settle(Settlement{Receipt: Receipt{1, 1}, Acknowledge: true}, Settlement{Receipt: Receipt{2, 1}, Acknowledge: true})
		require.Equal(t, []Settled{Done, Done}, results)
	})
}

func TestACountWaitsBrieflyForEventsThatAreAcceptedButNotRead(t *testing.T) {
	for readTakes, want := range map[time.Duration]int{catchUpTimeout / 2: 1, time.Minute: 0} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.readTakes = readTakes
			q.put(1, queueDelay(900))
			q.run()
			s, err := q.control.Count(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, s.Delayed)
			require.Equal(t, min(readTakes, catchUpTimeout), time.Since(q.began))
		})
	}
}

func TestAReceiveWhoseClientHasLeftLeasesNothing(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.readTakes = catchUpTimeout / 2
		q.put(1)
		q.run()
		ctx, cancel := context.WithTimeout(t.Context(), catchUpTimeout/4)
		defer cancel()
		_, err := q.control.Receive(ctx, Receive{Most: 1, Lease: time.Hour})
		require.ErrorIs(t, err, ErrNotServing)
		q.pass(catchUpTimeout)
		q.gives(1)
	})
}

func TestTheRateOfAQueueAllowsABurstAndThenSpacesItsLeases(t *testing.T) {
	for rate, burst := range map[string]int{"40/s": 4, "3/s": 1} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.cfg.Emitter.Rate, _ = spec.ParseRate(rate)
			q.put(20)
			q.run()
			require.Len(t, q.receive(MaxReceive, time.Hour), burst)
			for i := range time.Duration(5) {
				q.pass(10 * time.Millisecond)
				q.gives()
				require.True(t, <-q.watch("n1"))
				require.WithinDuration(t, q.began.Add((i+1)*q.cfg.Emitter.Rate.Interval()), time.Now(), time.Millisecond)
				require.Len(t, q.receive(MaxReceive, time.Hour), 1)
			}
		})
	}
}

func TestWhileTheStateIsFullAQueueOffersOnlyEventsThatHaveARowInIt(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(rowStep + 1)
		q.run()
		q.receive(1, time.Hour)
		q.set(func() { q.stateFull = true })
		q.receiveAll(rowStep - 1)
		_, err := q.tryReceive(1, time.Hour)
		require.ErrorIs(t, err, ErrTooManyLeases)
		q.change(5, 1, 0)
		q.change(6, 1, 0)
		q.gives(5, 6)
		q.set(func() { q.stateFull = false })
		q.gives(rowStep + 1)
	})
}

func TestAQueueWhoseLeasesFillItsCapacitySaysSo(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.budget = trackingOnly(0)
		q.put(1, queueDelay(1))
		q.put(ownCapacity + 1)
		for i := range uint64(ownCapacity) {
			q.leasedBefore(2+i, 1, time.Hour)
		}
		q.run()
		q.pass(time.Second)
		_, err := q.tryReceive(1, time.Hour)
		require.ErrorIs(t, err, ErrTooManyLeases)
		q.acknowledge(2, 1)
		q.gives(1)
		q.acknowledge(3, 1)
		q.gives(ownCapacity + 2)
	})
}

func TestEachNodeHasOneWaitWhichEndsWhenAnEventIsReady(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.run()
		require.False(t, <-q.watch("n1"), "its time is up")
		replaced, n1, n2 := q.watch("n1"), q.watch("n1"), q.watch("n2")
		require.True(t, <-replaced)
		require.Zero(t, len(n1)+len(n2))
		q.put(1)
		require.True(t, <-n1 && <-n2 && <-q.watch("n1"))
		require.Equal(t, time.Minute, time.Since(q.began))
		q.gives(1)
	})
}

func TestAPausedQueueLeasesNothingButLetsItsWorkersFinish(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Paused = true
		q.put(2)
		q.leasedBefore(1, 1, time.Second)
		q.run()
		q.gives()
		require.Equal(t, Done, q.change(1, 1, time.Hour))
		require.False(t, <-q.watch("n1"))
		require.Equal(t, Done, q.acknowledge(1, 1))
	})
}

// rejects requires that every call is sent elsewhere at once.
func (q *queueHarness) rejects() {
	q.t.Helper()
	ctx, began := q.patience(), time.Now()
	_, err := q.tryReceive(1, time.Hour)
	require.ErrorIs(q.t, err, ErrNotServing)
	_, err = q.control.Settle(ctx, "ann", []Settlement{{Receipt: Receipt{1, 1}, Acknowledge: true}})
	require.ErrorIs(q.t, err, ErrNotServing)
	_, err = q.control.Count(ctx)
	require.ErrorIs(q.t, err, ErrNotServing)
	require.True(q.t, q.control.AwaitReady(ctx, "n9"))
	require.Zero(q.t, time.Since(began))
}

func TestAnOwnerWithoutALeaderServesNoWorkerUntilItHasOneAgain(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.run()
		woken := q.watch("n1")
		q.setLease(false)
		q.put(1)
		q.rejects()
		require.Empty(t, woken)
		q.setLease(true)
		require.True(t, <-woken)
		q.gives(1)
	})
}

func TestAStoppingQueueFinishesWhatItHasBegunAndRejectsTheRest(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.put(1)
		q.leasedBefore(1, 1, time.Hour)
		q.commitTakes = time.Second
		q.run()
		response, woken := make(chan error, 1), q.watch("n1")
		go func() {
			_, err := q.control.Settle(t.Context(), "ann", []Settlement{{Receipt: Receipt{1, 1}, Acknowledge: true}})
			response <- err
		}()
		q.pass(0)
		require.Equal(t, 1, q.status().Queue.Leased, "until the commit")
		go q.halt()
		q.pass(0)
		require.Len(t, woken, 1)
		q.rejects()
		require.NoError(t, <-response)
		require.Equal(t, delivery.Delivered, q.kind(1))
		q.pass(0)
		q.rejects()
	})
}

func TestAnOwnerThatWasReplacedGivesOutNoEvent(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.propose = func([]Outcome) error { return ErrStaleEpoch }
		q.put(1)
		q.run()
		q.rejects()
		require.ErrorIs(t, q.stop(), ErrStaleEpoch)
		q.stop = nil
	})
}

func TestARunFromBeforeTheEmitterBecameAQueueServesNoWorker(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.cfg = config()
		q.run()
		q.rejects()
	})
}
