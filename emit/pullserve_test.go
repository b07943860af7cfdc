package emit

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A response holds at most receiveBytes of events, so two of half that size fill it. A larger event is returned alone.
func TestAReceiveTakesAMebibyteButAtLeastOneEvent(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Second} {
		queueCase(t, delay.String(), func(_ *testing.T, q *queueHarness) {
			q.cfg.Emitter.Delay = spec.Duration(delay)
			q.putEvents(3, withWeight(receiveBytes/2))
			q.putEvents(2, withWeight(receiveBytes+1))
			q.startNewRun()
			q.advance(delay)

			q.requireReceives(1, 2)
			q.requireReceives(3)
			q.requireReceives(4)
		})
	}
}

// A worker that has lost the response to a receive can repeat it. It gets only the events that it still holds, here 1 and 4,
// and their leases start again.
func TestARetriedReceiveRenewsEachOfItsLeasesThatStillLasts(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.putEvents(4)
		q.startNewRun()
		q.requireReceives(1, 2, 3, 4)
		q.giveBack(2)
		q.requireReceives(2) // to another worker
		q.acknowledge(3)
		q.advance(40 * time.Second)

		var leases []Settlement
		for seq := uint64(1); seq <= 4; seq++ {
			leases = append(leases, Settlement{Receipt: Receipt{Seq: seq, Attempt: 1}})
		}
		got, err := q.control.ReceiveAgain(q.callContext(), Receive{Most: 4, Lease: time.Minute}, leases)
		require.NoError(t, err)
		require.Len(t, got, 2)
		require.Equal(t, Receipt{Seq: 1, Attempt: 1}, got[0].Receipt)
		require.Equal(t, Receipt{Seq: 4, Attempt: 1}, got[1].Receipt)

		q.advance(40 * time.Second)
		require.Equal(t, []uint64{2}, q.receiveUpTo(MaxReceive, time.Hour), "the renewed leases count from the retry")
		q.advance(30 * time.Second)
		require.ElementsMatch(t, []uint64{1, 4}, q.receiveUpTo(MaxReceive, time.Hour))
	})
}

func TestAReceiveOfAllOrNoneLeasesNoPart(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.startNewRun()

		// The receive gets nothing until the third event has arrived.
		for _, want := range []int{0, 0, 3} {
			q.putEvents(1)
			got, err := q.control.Receive(t.Context(), Receive{Most: 3, Lease: time.Hour, AllOrNone: true})
			require.NoError(t, err)
			require.Len(t, got, want)
		}
	})
}

// If a receive could get more events once a running read ends, it waits for up to fillTimeout. If it would otherwise be
// empty, it waits for up to catchUpTimeout.
func TestAReceiveWaitsBrieflyForEventsThatAreAcceptedButNotRead(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		ready, want     int
		readTakes, wait time.Duration
	}{
		"it has enough":            {ready: 2, want: 2, readTakes: ms, wait: 0},
		"a quick read fills it":    {ready: 1, want: 2, readTakes: ms, wait: ms},
		"a slow read does not":     {ready: 1, want: 1, readTakes: 302 * ms, wait: fillTimeout},
		"unless it would be empty": {want: 1, readTakes: 302 * ms, wait: 302 * ms},
		"the reader hangs":         {want: 0, readTakes: time.Minute, wait: catchUpTimeout},
	} {
		queueCase(t, name, func(t *testing.T, q *queueHarness) {
			q.putEvents(c.ready)
			q.leasedByEarlierOwner(Receipt{Seq: uint64(c.ready) + 1, Attempt: 1}, time.Hour) // a later timer must not displace the receive's
			q.putEvents(1)
			q.startNewRun()

			// One more event is accepted, and is still being read when a worker asks for two.
			q.locked(func() { q.readTakes = c.readTakes })
			q.putEvents(1)

			require.Len(t, q.receiveUpTo(2, time.Hour), c.want)
			require.Equal(t, c.wait, time.Since(q.began))
		})
	}
}

// Just after a queue has moved to another node, a worker acknowledges two events that the node has not read yet. The call
// waits for both reads, and succeeds.
func TestTheNextOwnerReadsEachEventOfACallBeforeItSettlesThem(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.readTakes = time.Second
		q.putEvents(2)
		q.leasedByEarlierOwner(Receipt{Seq: 1, Attempt: 1}, time.Hour)
		q.leasedByEarlierOwner(Receipt{Seq: 2, Attempt: 1}, time.Hour)
		q.startNewRun()

		results := q.settle(Settlement{Receipt: Receipt{Seq: 1, Attempt: 1}, Acknowledge: true}, Settlement{Receipt: Receipt{Seq: 2, Attempt: 1}, Acknowledge: true})
		require.Equal(t, []Settled{Done, Done}, results)
	})
}

// A queue learns that an event is delayed only by reading it. Count waits for that read, but for no longer than
// catchUpTimeout.
func TestACountWaitsBrieflyForEventsThatAreAcceptedButNotRead(t *testing.T) {
	for readTakes, want := range map[time.Duration]int{catchUpTimeout / 2: 1, time.Minute: 0} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.readTakes = readTakes
			q.putEvents(1, withDelaySeconds(900))
			q.startNewRun()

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
		q.putEvents(1)
		q.startNewRun()

		ctx, cancel := context.WithTimeout(t.Context(), catchUpTimeout/4)
		defer cancel()
		_, err := q.control.Receive(ctx, Receive{Most: 1, Lease: time.Hour})
		require.ErrorIs(t, err, ErrNotServing)

		q.advance(catchUpTimeout)
		q.requireReceives(1)
	})
}

func TestTheRateOfAQueueAllowsABurstAndThenSpacesItsLeases(t *testing.T) {
	// A burst is a tenth of a second's worth, and at least one event.
	for rate, burst := range map[string]int{"40/s": 4, "3/s": 1} {
		queueTest(t, func(t *testing.T, q *queueHarness) {
			q.cfg.Emitter.Rate, _ = spec.ParseRate(rate)
			q.putEvents(20)
			q.startNewRun()
			require.Len(t, q.receiveUpTo(MaxReceive, time.Hour), burst)

			for i := range time.Duration(5) {
				q.advance(10 * time.Millisecond)
				q.requireNothingToReceive()
				require.True(t, <-q.awaitReady("n1"))
				require.WithinDuration(t, q.began.Add((i+1)*q.cfg.Emitter.Rate.Interval()), time.Now(), time.Millisecond)
				require.Len(t, q.receiveUpTo(MaxReceive, time.Hour), 1)
			}
		})
	}
}

// Each event that has been leased takes a row in the replicated state. When there is no room for more rows, new events are
// refused, but returned ones can be received again.
func TestWhileTheStateIsFullAQueueOffersOnlyEventsThatHaveARowInIt(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.putEvents(rowStep + 1)
		q.startNewRun()

		// The first lease reserves rowStep rows in the replicated state, which stay usable when it fills up.
		q.receiveUpTo(1, time.Hour)
		q.locked(func() { q.stateFull = true })
		q.receiveAll(rowStep - 1)
		_, err := q.tryReceive(1, time.Hour)
		require.ErrorIs(t, err, ErrTooManyLeases)

		// Events that come back still have their rows.
		q.giveBack(5)
		q.giveBack(6)
		q.requireReceives(5, 6)

		q.locked(func() { q.stateFull = false })
		q.requireReceives(rowStep + 1)
	})
}

// If leased events take all the memory that a queue has for tracking events, a receive fails with ErrTooManyLeases, so that
// the queue does not look empty.
func TestAQueueWhoseLeasesFillItsCapacitySaysSo(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.budget = budgetForBatches(0)

		// Inherited leases fill the capacity, between a delayed event and a new one.
		q.putEvents(1, withDelaySeconds(1))
		q.putEvents(ownCapacity + 1)
		for i := range uint64(ownCapacity) {
			q.leasedByEarlierOwner(Receipt{Seq: 2 + i, Attempt: 1}, time.Hour)
		}
		q.startNewRun()
		q.advance(time.Second)

		_, err := q.tryReceive(1, time.Hour)
		require.ErrorIs(t, err, ErrTooManyLeases)

		// Each acknowledgement makes room for one of the two.
		q.acknowledge(2)
		q.requireReceives(1)
		q.acknowledge(3)
		q.requireReceives(ownCapacity + 2)
	})
}

// Nodes long-poll a queue with AwaitReady, which returns false at its timeout. A second call from the same node ends the
// first, and a ready event ends them all.
func TestEachNodeHasOneWaitWhichEndsWhenAnEventIsReady(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.startNewRun()
		require.False(t, <-q.awaitReady("n1"), "its time is up")

		replaced := q.awaitReady("n1")
		n1 := q.awaitReady("n1")
		n2 := q.awaitReady("n2")
		require.True(t, <-replaced)
		require.Empty(t, n1)
		require.Empty(t, n2)

		q.putEvents(1)
		require.True(t, <-n1)
		require.True(t, <-n2)
		require.True(t, <-q.awaitReady("n1"))
		require.Equal(t, time.Minute, time.Since(q.began), "only the first wait took any time")
		q.requireReceives(1)
	})
}

func TestAPausedQueueLeasesNothingButLetsItsWorkersFinish(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.cfg.Paused = true
		q.putEvents(2)
		q.leasedByEarlierOwner(Receipt{Seq: 1, Attempt: 1}, time.Second)
		q.startNewRun()

		q.requireNothingToReceive()
		require.Equal(t, Done, q.changeLease(1, time.Hour))
		require.False(t, <-q.awaitReady("n1"))
		require.Equal(t, Done, q.acknowledge(1))
	})
}

// requireNotServing requires that every call is sent elsewhere at once.
func (q *queueHarness) requireNotServing() {
	q.t.Helper()
	ctx := q.callContext()
	began := time.Now()
	_, err := q.tryReceive(1, time.Hour)
	require.ErrorIs(q.t, err, ErrNotServing)
	_, err = q.control.Settle(ctx, "ann", []Settlement{{Receipt: Receipt{Seq: 1, Attempt: 1}, Acknowledge: true}})
	require.ErrorIs(q.t, err, ErrNotServing)
	_, err = q.control.Count(ctx)
	require.ErrorIs(q.t, err, ErrNotServing)
	require.True(q.t, q.control.AwaitReady(ctx, "n9"))
	require.Zero(q.t, time.Since(began))
}

func TestAnOwnerWithoutALeaderServesNoWorkerUntilItHasOneAgain(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.startNewRun()
		woken := q.awaitReady("n1")

		q.setLease(false)
		q.putEvents(1)
		q.requireNotServing()
		require.Empty(t, woken)

		q.setLease(true)
		require.True(t, <-woken)
		q.requireReceives(1)
	})
}

func TestAStoppingQueueFinishesWhatItHasBegunAndRejectsTheRest(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.putEvents(1)
		q.leasedByEarlierOwner(Receipt{Seq: 1, Attempt: 1}, time.Hour)
		q.commitTakes = time.Second
		q.startNewRun()

		// An acknowledgement is being committed when the stop begins.
		response := make(chan error, 1)
		woken := q.awaitReady("n1")
		go func() {
			_, err := q.control.Settle(t.Context(), "ann", []Settlement{{Receipt: Receipt{Seq: 1, Attempt: 1}, Acknowledge: true}})
			response <- err
		}()
		synctest.Wait()
		require.Equal(t, 1, q.status().Queue.Leased, "until the commit")

		go q.stopRun()
		synctest.Wait()
		require.Len(t, woken, 1)
		q.requireNotServing()

		require.NoError(t, <-response)
		require.Equal(t, delivery.Delivered, q.outcomeOf(1))
		synctest.Wait()
		q.requireNotServing()
	})
}

// If the queue has moved to another node, the old node's commits fail with ErrStaleEpoch. It cannot commit a lease, so it
// must turn workers away.
func TestAnOwnerThatWasReplacedGivesOutNoEvent(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		q.propose = func([]Outcome) error { return ErrStaleEpoch }
		q.putEvents(1)
		q.startNewRun()

		q.requireNotServing()
		require.ErrorIs(t, q.stop(), ErrStaleEpoch)
		q.stop = nil
	})
}

func TestARunFromBeforeTheEmitterBecameAQueueServesNoWorker(t *testing.T) {
	queueTest(t, func(_ *testing.T, q *queueHarness) {
		q.cfg = config()
		q.startNewRun()
		q.requireNotServing()
	})
}

// A purge relies on this to tell whether a paused queue will still make poison of the events that its filter has failed for.
func TestAPausedQueueIsSaturatedOnlyOnceItHasEnoughMessagesAndItsPoisonIsCommitted(t *testing.T) {
	queueTest(t, func(t *testing.T, q *queueHarness) {
		saturated := func() bool {
			q.advance(10 * time.Second)
			saturated, err := q.control.Saturated(t.Context())
			require.NoError(t, err)
			return saturated
		}

		q.cfg.Paused = true
		q.startNewRun()
		q.putEvents(readyAhead - 1)
		require.False(t, saturated(), "it reads on")

		q.locked(func() { q.propose = func([]Outcome) error { return errRejected } })
		q.putEvents(1, func(d *Delivery) { d.Poison = true })
		q.putEvents(10)
		require.False(t, saturated(), "its poison is not committed")

		q.locked(func() { q.propose = nil })
		require.True(t, saturated())
	})
}
