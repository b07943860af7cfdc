package emit

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/emit/budget"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

const testExpiry = 20 * time.Second

// expiryCase runs test with an emitter whose events expire after testExpiry. It borrows the harness of queues for push
// emitters too, because that one stamps its events and can slow down commits.
func expiryCase(t *testing.T, kind string, order spec.Order, test func(t *testing.T, q *queueHarness)) {
	queueCase(t, kind+" with order "+string(order), func(t *testing.T, q *queueHarness) {
		if kind != spec.KindQueue {
			q.cfg.Emitter = config().Emitter
		}
		q.cfg.Order = order
		q.cfg.Emitter.ExpireAfter = spec.Duration(testExpiry)
		test(t, q)
	})
}

// expiryCases runs expiryCase for each of the kinds under every order.
func expiryCases(t *testing.T, kinds []string, test func(t *testing.T, q *queueHarness)) {
	for _, kind := range kinds {
		for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
			expiryCase(t, kind, order, test)
		}
	}
}

var (
	pushOnly     = []string{spec.KindWebhook}
	queueOnly    = []string{spec.KindQueue}
	pushAndQueue = []string{spec.KindWebhook, spec.KindQueue}
)

// aged backdates the acceptance of an event.
func aged(age time.Duration) func(*Delivery) { return func(d *Delivery) { d.Accepted -= int64(age) } }

// addBatchWithAges adds one batch with events of these ages. Call it before the Run starts.
func (w *harness) addBatchWithAges(ages ...time.Duration) []Delivery {
	w.addBatchOf(len(ages))
	deliveries := w.batches[len(w.batches)-1].Deliveries
	for i, age := range ages {
		deliveries[i].Accepted = time.Now().Add(-age).UnixNano()
	}
	return deliveries
}

// A backlog that is much larger than the Run can hold in memory still expires within seconds of expire_after, and no event
// expires early.
func TestExpiryWorksThroughABacklogThatNobodyTakes(t *testing.T) {
	expiryCases(t, pushAndQueue, func(t *testing.T, q *queueHarness) {
		const events = 1000
		q.budget = budget.New(16) // The Run tracks only ownCapacity batches, and keeps no payloads.
		q.commitTakes = 20 * time.Millisecond
		q.deliver = alwaysRespond(transientFailure())
		q.putEvents(events, withKey(1))
		q.startNewRun()

		q.advance(testExpiry - time.Millisecond)
		require.Zero(t, q.countOutcomes(delivery.Expired))

		q.advance(4 * time.Second)
		require.Equal(t, events, q.countOutcomes(delivery.Expired))
		require.EqualValues(t, events, testutil.ToFloat64(q.metrics.outcomes.WithLabelValues("ch", "em", "expired")))
	})
}

func TestExpiryReachesTheBacklogOfARateLimitedKey(t *testing.T) {
	expiryCases(t, pushOnly, func(t *testing.T, q *queueHarness) {
		q.cfg.MaxWaiting = 64
		q.deliver = alwaysRespond(Result{Class: delivery.ClassRateLimited, Status: 429, RetryAfter: 10 * time.Minute})
		q.putEvents(300, withKey(1))
		q.startNewRun()

		q.advance(testExpiry + 3*time.Second)
		require.Equal(t, 300, q.countOutcomes(delivery.Expired))
	})
}

func TestExpiryCountsFromTheDueTime(t *testing.T) {
	expiryCases(t, pushAndQueue, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Delay = spec.Duration(time.Minute)
		q.deliver = alwaysRespond(transientFailure())
		q.putEvents(1, withKey(1))
		q.startNewRun()

		q.advance(time.Minute + testExpiry - time.Millisecond)
		require.Equal(t, stillPending, q.outcomeOf(1))
		q.advance(2 * time.Second)
		require.Equal(t, delivery.Expired, q.outcomeOf(1))
	})
}

// Time during which the whole cluster was down counts towards an event's age. A mere correction of the wall clock does not.
func TestExpiryCountsAConfirmedOutageButNoCorrectionOfTheClocks(t *testing.T) {
	expiryCase(t, spec.KindWebhook, spec.OrderNone, func(t *testing.T, q *queueHarness) {
		// The wall clock is 205 hours ahead: 200 from an outage between the two events, and 5 from a correction.
		outage := calendar.Outage{At: time.Now().UnixNano(), Length: 200 * time.Hour}
		q.cfg.Calendar = calendar.Calendar{Offset: outage.Length + 5*time.Hour, Outages: []calendar.Outage{outage}}
		q.putEvents(1, aged(time.Second))
		q.putEvents(1)
		q.startNewRun()

		q.advance(time.Second)
		require.Equal(t, delivery.Expired, q.outcomeOf(1))
		require.Equal(t, delivery.Delivered, q.outcomeOf(2))
	})
}

func TestExpiryLetsARunningAttemptFinishAndStartsNoOther(t *testing.T) {
	expiryCases(t, pushOnly, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Concurrency = 1
		q.deliver = acceptAfter(1500 * time.Millisecond)

		// Event 1 expires during its own attempt, and event 2 while it waits for the slot.
		q.putEvents(1, withKey(1), aged(testExpiry-500*time.Millisecond))
		q.putEvents(1, withKey(1), aged(testExpiry-1400*time.Millisecond))
		q.putEvents(1, withKey(1))
		q.startNewRun()

		q.advance(5 * time.Second)
		require.Equal(t, []uint64{1, 3}, q.sentSeqs())
		require.Equal(t, delivery.Delivered, q.outcomeOf(1))
		require.Equal(t, delivery.Expired, q.outcomeOf(2))
	})
}

// Both events of the first batch have expired, so it is discarded. The second batch has one fresh event, so it is sent
// whole.
func TestExpiryKeepsABatchWholeUntilItsLastEventHasExpired(t *testing.T) {
	expiryCase(t, spec.KindWebhook, spec.OrderNone, func(t *testing.T, q *queueHarness) {
		q.addBatchWithAges(time.Hour, time.Hour)
		q.addBatchWithAges(time.Hour, time.Second)
		defer stopCleanly(t, q.start(q.cfg))

		q.advance(time.Second)
		require.Equal(t, []uint64{3, 4}, q.sentSeqs())
		require.Equal(t, 2, q.countOutcomes(delivery.Expired))
	})
}

// In an expired batch, an event that could never be delivered is still recorded as poison rather than as expired.
func TestExpiryLeavesThePoisonOfABatchToItsOwnOutcome(t *testing.T) {
	expiryCase(t, spec.KindWebhook, spec.OrderNone, func(t *testing.T, q *queueHarness) {
		q.addBatchWithAges(time.Hour, time.Hour, time.Hour)[1].Poison = true
		defer stopCleanly(t, q.start(q.cfg))

		q.advance(time.Second)
		require.Equal(t, delivery.Poison, q.outcomeOf(2))
		require.Equal(t, 2, q.countOutcomes(delivery.Expired))
	})
}

// Event 1 is rejected and parked, which means that it stays pending and blocks its key. When it expires, event 2 must wait
// for the commit of that outcome.
func TestExpiryFreesAParkedKeyOnlyAfterTheCommit(t *testing.T) {
	expiryCase(t, spec.KindWebhook, spec.OrderKey, func(t *testing.T, q *queueHarness) {
		q.commitTakes = 3 * time.Second
		q.deliver = rejectByPattern("x.")
		q.putEvents(1, withKey(1), aged(testExpiry/2))
		q.putEvents(1, withKey(1))
		q.startNewRun()

		q.advance(time.Minute)
		require.Equal(t, []string{"send c1", "failed 1-1", "expired 1-1", "send c2", "delivered 2-2"}, q.steps())
	})
}

// After an outage the emitter must catch up, rather than discard expired events forever. That is a risk here because events
// arrive faster than a commit takes, so another one expires during the commit of each discard.
func TestExpiryEndsOnceTheDestinationOfABusyKeyIsBack(t *testing.T) {
	expiryCases(t, pushOnly, func(t *testing.T, q *queueHarness) {
		requireBusyKeyRecovers(t, q, func() {})
	})
}

// The owner's time jumps a day ahead, discards an event, and returns before the outage begins.
func TestExpiryLetsABusyKeyRecoverAfterTheTimeHasGoneBack(t *testing.T) {
	expiryCases(t, pushOnly, func(t *testing.T, q *queueHarness) {
		var ahead atomic.Int64
		q.cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }

		requireBusyKeyRecovers(t, q, func() {
			ahead.Store(int64(24 * time.Hour))
			q.putEvents(1, withKey(1))
			q.advance(time.Second)
			require.Equal(t, 1, q.countOutcomes(delivery.Expired))
			ahead.Store(0)
		})
	})
}

// requireBusyKeyRecovers starts a Run, calls beforeOutage, and then takes a busy key through an outage of its destination.
func requireBusyKeyRecovers(t *testing.T, q *queueHarness, beforeOutage func()) {
	var up atomic.Bool
	q.cfg.Emitter.ExpireAfter = spec.Duration(2 * time.Second)
	q.cfg.Emitter.Retry.Backoff.Max = spec.Duration(time.Second)
	q.commitTakes = 100 * time.Millisecond
	q.deliver = func(context.Context, *Batch) Result {
		time.Sleep(5 * time.Millisecond)
		return Result{OK: up.Load(), Class: delivery.ClassTransient}
	}
	produce := func(events int) {
		for range events {
			q.putEvents(1, withKey(1))
			q.advance(40 * time.Millisecond)
		}
	}

	q.startNewRun()
	beforeOutage()

	produce(100)
	up.Store(true)
	produce(150)
	expiredBefore := q.countOutcomes(delivery.Expired)
	require.Positive(t, expiredBefore)

	produce(50)
	require.Equal(t, expiredBefore, q.countOutcomes(delivery.Expired))
}

// An at-most-once attempt is committed to the log before it is made. If the event expires during that commit, it is still
// sent, unless it is more than expirySlack late.
func TestExpiryStopsAnAtMostOnceAttemptOnlyAfterASlowAnnouncement(t *testing.T) {
	for commit, want := range map[time.Duration]delivery.Kind{expirySlack / 2: delivery.Delivered, 2 * expirySlack: delivery.Expired} {
		expiryCase(t, spec.KindWebhook, spec.OrderNone, func(t *testing.T, q *queueHarness) {
			q.cfg.Semantics = spec.AtMostOnce
			q.commitTakes = commit
			q.putEvents(1, aged(testExpiry-time.Millisecond))
			q.startNewRun()

			q.advance(time.Minute)
			require.Equal(t, want, q.outcomeOf(1))
		})
	}
}

// A join is one attempt that carries several batches. Batches that expire during it count as delivered, while those that
// still wait are discarded.
func TestExpiryLetsTheMembersOfARunningJoinFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := joinConfig(spec.OrderTotal)
		cfg.Emitter.ExpireAfter = spec.Duration(testExpiry)
		w.deliver = acceptAfter(15 * time.Second)
		for range 5 {
			w.addBatchWithAges(0)
		}
		defer stopCleanly(t, w.startWith(cfg, joiningSink{w}))

		// Joins start small, so event 1 goes alone. The join of 2 and 3 runs from 15 s to 30 s, across their expiry at 20 s.
		time.Sleep(time.Minute)
		require.Equal(t, []uint64{1, 2, 3}, w.sentSeqs())
		require.Equal(t, 3, w.countOutcomes(delivery.Delivered))
		require.Equal(t, 2, w.countOutcomes(delivery.Expired))
	})
}

// When several waiting batches are joined into one attempt, an expired one is left out.
func TestExpiryKeepsABatchOutOfAJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		cfg := joinConfig(spec.OrderNone)
		cfg.Emitter.ExpireAfter = spec.Duration(testExpiry)
		cfg.Emitter.Concurrency = 1
		w.deliver = acceptAfter(500 * time.Millisecond)

		// Event 3 expires during the attempt at event 1.
		for _, age := range []time.Duration{0, 0, testExpiry - 400*time.Millisecond, 0} {
			w.addBatchWithAges(age)
		}
		defer stopCleanly(t, w.startWith(cfg, joiningSink{w}))

		time.Sleep(time.Minute)
		require.Equal(t, []uint64{1, 2, 4}, w.sentSeqs())
	})
}

func TestExpiryIsCheckedAtEachReceive(t *testing.T) {
	expiryCase(t, spec.KindQueue, spec.OrderNone, func(_ *testing.T, q *queueHarness) {
		// The events expire between two of the checks that the Run makes every second.
		nearlyExpired := aged(testExpiry - 100*time.Millisecond)
		q.putEvents(2*readyAhead, nearlyExpired)
		q.putEvents(1)
		q.startNewRun()
		q.advance(200 * time.Millisecond)
		q.requireReceives(2*readyAhead + 1)

		q.putEvents(1)
		q.putEvents(1, nearlyExpired)
		q.advance(200 * time.Millisecond)
		q.requireReceives(2*readyAhead + 2)
	})
}

// An event does not expire while a worker holds it, even if the queue moves to another node. The worker can still
// acknowledge it, and otherwise it expires when the lease ends.
func TestExpiryWaitsForALeaseEvenUnderTheNextOwner(t *testing.T) {
	expiryCases(t, queueOnly, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Queue.PerKey = 2
		q.putEvents(2, withKey(1))
		q.startNewRun()
		q.requireReceives(1, 2)

		// Both events have expired, but their leases last for a minute.
		q.advance(2 * testExpiry)
		q.startNewRun()
		q.advance(2 * time.Second)
		require.Equal(t, Done, q.acknowledge(1))
		require.Equal(t, stillPending, q.outcomeOf(2))

		q.advance(testExpiry)
		require.Equal(t, delivery.Expired, q.outcomeOf(2))
	})
}

// A message that has used up its attempts is parked: it stays in the queue and blocks its key. Expiry removes it, which
// frees the next message.
func TestExpiryDiscardsAParkedMessage(t *testing.T) {
	expiryCase(t, spec.KindQueue, spec.OrderKey, func(t *testing.T, q *queueHarness) {
		q.cfg.Emitter.Retry.MaxAttempts = 1
		q.putEvents(1, withKey(1), aged(testExpiry/2))
		q.putEvents(1, withKey(1))
		q.startNewRun()
		q.receiveUpTo(1, time.Second)
		q.advance(2 * time.Second)
		require.True(t, q.lastOutcome().Parked)

		q.advance(testExpiry / 2)
		require.Equal(t, delivery.Expired, q.outcomeOf(1))
		q.requireReceives(2)
	})
}

func TestExpiryWaitsUntilAPausedQueueResumes(t *testing.T) {
	expiryCases(t, queueOnly, func(t *testing.T, q *queueHarness) {
		q.cfg.Paused = true
		q.putEvents(3, withKey(1))
		q.startNewRun()
		q.advance(2 * testExpiry)
		require.Zero(t, q.countOutcomes(delivery.Expired))

		q.cfg.Paused = false
		q.startNewRun()
		q.requireNothingToReceive()
		q.advance(time.Second)
		require.Equal(t, 3, q.countOutcomes(delivery.Expired))
	})
}
