package emit

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/target"
)

// testChooser is a chooser without a Run. It stands in for the throttle and the memory, and allows everything at first.
type testChooser struct {
	chooser
	now      time.Time
	denied   map[target.Kind]time.Time // with the time to ask again
	requests []target.Request
	tooLarge map[uint64]bool // the batches that do not fit into memory
	dropped  []uint64
}

// dueBatches says how many batches wait for a retry, and how many for their first attempt.
type dueBatches struct{ retries, firsts int }

func noneFails(uint64) bool { return false }

// chooserOf returns a chooser with two slots. Its batches are numbered from 1, and the retries come first. The key of each
// batch is its number.
func chooserOf(due dueBatches) *testChooser {
	c := &testChooser{now: time.Unix(100, 0), denied: map[target.Kind]time.Time{}}
	c.chooser = chooser{
		schedule:  new(schedule),
		slots:     &slots{size: 2},
		throttle:  c,
		payloads:  c,
		firstKind: target.First,
		throttled: throttledKeys{},
	}
	for i := range due.retries + due.firsts {
		batch := &trackedBatch{first: uint64(i + 1), key: uint64(i + 1)}
		if i < due.retries {
			batch.attempts = 1
		}
		c.schedule.add(batch, c.now)
	}
	return c
}

func (c *testChooser) Admit(now time.Time, q target.Request) (target.Permit, time.Time) {
	c.requests = append(c.requests, q)
	if again, denied := c.denied[q.Kind]; denied {
		return target.Permit{}, again
	}
	return target.New(nil, nil, target.Config{}).Admit(now, q)
}

func (c *testChooser) acquireMemory(batch *trackedBatch) (*attemptAccount, bool) {
	return nil, !c.tooLarge[batch.first]
}

func (*testChooser) charge(*trackedBatch, *attemptAccount) {}

func (c *testChooser) shed(batch *trackedBatch) { c.dropped = append(c.dropped, batch.first) }

// makeAttempts makes n attempts, one at a time, and returns their batches.
func (c *testChooser) makeAttempts(n int, fails func(first uint64) bool) (firsts []uint64) {
	for range n {
		batch, _ := c.next(c.now)
		c.learn(batch, fails(batch.first))
		c.slots.release(batch)
		firsts = append(firsts, batch.first)
	}
	return firsts
}

// startAllAllowed starts attempts until the chooser allows no more, and ends none.
func (c *testChooser) startAllAllowed() (started []*trackedBatch) {
	for {
		batch, _ := c.next(c.now)
		if batch == nil {
			return started
		}
		started = append(started, batch)
	}
}

func numbersOf(batches []*trackedBatch) (firsts []uint64) {
	for _, batch := range batches {
		firsts = append(firsts, batch.first)
	}
	return firsts
}

// The chooser picks the next batch to send. Each one needs one of the concurrency slots, of which there are two here, and a
// permit from the destination's throttle.
func TestTheChooserGivesEachBatchAFreeSlotAndAPermit(t *testing.T) {
	c := chooserOf(dueBatches{retries: 1, firsts: 3})

	started := c.startAllAllowed()
	require.Equal(t, []uint64{1, 2}, numbersOf(started))
	require.Equal(t, slots{size: 2, used: 2, retries: 1}, *c.slots)
	require.Len(t, c.requests, 2, "the throttle is not asked without a free slot")

	for i, phase := range []batchPhase{phaseRetrying, phaseSending} {
		require.Equal(t, phase, started[i].phase)
		require.True(t, started[i].pushed.permit.Granted())
		c.slots.release(started[i])
		require.Equal(t, phaseWaiting, started[i].phase)
	}
	require.Equal(t, slots{size: 2}, *c.slots)
}

func TestTheChooserLeavesABatchThatIsNotDue(t *testing.T) {
	c := chooserOf(dueBatches{})
	due := c.now.Add(time.Second)
	c.schedule.add(&trackedBatch{first: 1, attempts: 1, due: due}, c.now)

	c.schedule.promoteDue(due.Add(-1))
	require.Empty(t, c.startAllAllowed())

	c.schedule.promoteDue(due)
	require.Len(t, c.startAllAllowed(), 1)
}

// Batches 1 and 3 have keys that the destination has rate-limited for a minute. They start exactly when that ends, and do
// not hold up 2 and 4.
func TestAThrottledKeyWaitsForTheEndOfItsRateLimitWhileOthersPass(t *testing.T) {
	c := chooserOf(dueBatches{retries: 2, firsts: 2})
	c.slots.size = 8
	until := c.now.Add(time.Minute)
	c.throttled[1] = until
	c.throttled[3] = until

	require.Equal(t, []uint64{2, 4}, numbersOf(c.startAllAllowed()))
	require.ElementsMatch(t, []uint64{1, 3}, c.dropped, "their payloads may be dropped meanwhile")

	c.schedule.promoteDue(until.Add(-1))
	require.False(t, c.schedule.anyDue())

	c.now = until
	c.schedule.promoteDue(until)
	require.Equal(t, []uint64{1, 3}, numbersOf(c.startAllAllowed()))
}

// Each failed retry lets yieldTurns (15) new batches go before the next retry. That penalty is capped, so that retries
// cannot starve.
func TestRetriesSkipAtMostFifteenTurnsForEachSlot(t *testing.T) {
	c := chooserOf(dueBatches{retries: 1, firsts: 50})

	// Ten failed retries would cost 150 turns, but the chooser has only two slots. Batch 1 is the waiting retry.
	for range 10 {
		const failed = true
		c.learn(&trackedBatch{attempts: 1}, failed)
	}

	tried := c.makeAttempts(40, noneFails)
	require.Equal(t, 2*yieldTurns, slices.Index(tried, 1))
}

// After a retry has failed, new batches go before further retries. If there are no new batches, the retries go on at once.
func TestRetriesSkipNoTurnWhileNoFirstAttemptWaits(t *testing.T) {
	c := chooserOf(dueBatches{retries: 5})
	allFail := func(uint64) bool { return true }

	tried := c.makeAttempts(5, allFail)

	require.ElementsMatch(t, []uint64{1, 2, 3, 4, 5}, tried)
}

// Retries may hang, so they get at most half of the concurrency, and the rest stays available to new batches.
func TestRetriesHoldAtMostHalfOfTheSlots(t *testing.T) {
	c := chooserOf(dueBatches{retries: 20, firsts: 20})
	c.slots.size = 8
	started := c.startAllAllowed()
	require.Len(t, started, 8)
	require.Equal(t, 4, c.slots.retries)

	for _, batch := range started {
		if batch.phase == phaseSending { // first attempts end, retries hang
			c.slots.release(batch)
			next, _ := c.next(c.now)
			require.Equal(t, phaseSending, next.phase)
		}
	}

	idle := chooserOf(dueBatches{retries: 20})
	idle.slots.size = 8
	require.Len(t, idle.startAllAllowed(), 4, "also while no first attempt waits")

	one := chooserOf(dueBatches{retries: 4, firsts: 4})
	one.slots.size = 1
	require.Equal(t, []uint64{1, 5, 2, 6, 3, 7}, one.makeAttempts(6, noneFails), "a single slot alternates")
}

// Retries and first attempts wait in two queues that take turns. If the next batch does not fit into memory, the other queue
// waits too, or its small batches could starve a large one. It may go on only while the blocked queue has an attempt
// running.
func TestABatchThatWaitsForMemoryKeepsItsTurnUnlessItsQueueIsBeingServed(t *testing.T) {
	c := chooserOf(dueBatches{retries: 3, firsts: 2})
	c.slots.size = 8

	// No retry is running, so retry 1 keeps its turn and the first attempts wait too.
	c.tooLarge = map[uint64]bool{1: true}
	require.Empty(t, c.startAllAllowed())
	require.Empty(t, c.requests, "it uses up no permit")

	// Once retry 1 is running, the first attempts 4 and 5 may pass retry 2.
	c.tooLarge = map[uint64]bool{2: true}
	require.Equal(t, []uint64{1, 4, 5}, numbersOf(c.startAllAllowed()))

	c.tooLarge = nil
	require.Equal(t, []uint64{2, 3}, numbersOf(c.startAllAllowed()))
}

// Retries and first attempts wait in two queues that take turns. If the throttle denies one kind, the chooser picks the
// other, and reports when to ask again.
func TestAQueueThatTheThrottleStopsLeavesItsTurnToTheOther(t *testing.T) {
	// Batch 1 is the retry, and batch 2 the first attempt. It is the turn of the kind that the throttle denies.
	for kind, want := range map[target.Kind]uint64{target.Retry: 2, target.First: 1} {
		c := chooserOf(dueBatches{retries: 1, firsts: 1})
		c.lastWasRetry = kind == target.First
		probeAt := c.now.Add(time.Second)
		c.denied[kind] = probeAt

		batch, askAgain := c.next(c.now)
		require.Equal(t, want, batch.first)
		require.Equal(t, probeAt, askAgain)
		require.True(t, c.schedule.anyDue(), "the other batch keeps its place")
	}
}

// If the throttle denies both retries and first attempts, the chooser reports the earlier of the two times at which to ask
// again.
func TestTheChooserAsksTheThrottleAgainAtTheEarliestTimeOrPolls(t *testing.T) {
	c := chooserOf(dueBatches{retries: 1, firsts: 1})
	c.denied[target.Retry] = c.now.Add(time.Minute)

	for again, want := range map[time.Time]time.Duration{
		c.now.Add(time.Second): time.Second,
		c.now.Add(time.Hour):   time.Minute,  // The retry may go earlier.
		{}:                     throttlePoll, // The throttle cannot name a time.
	} {
		c.denied[target.First] = again
		batch, askAgain := c.next(c.now)
		require.Nil(t, batch)
		require.Equal(t, want, askAgain.Sub(c.now))
	}
	require.Zero(t, c.slots.used)
}

// Each request for a permit tells the throttle the kind of attempt, the batch's key, and whether its last attempt was
// rate-limited. target.Only is the kind of an at-most-once attempt.
func TestTheThrottleLearnsTheKindTheKeyAndAnEarlierRateLimit(t *testing.T) {
	c := chooserOf(dueBatches{retries: 1, firsts: 1})
	c.firstKind = target.Only
	c.schedule.retries.front().pushed.limited = true

	c.startAllAllowed()
	require.Equal(t, []target.Request{{Kind: target.Retry, Key: 1, Limited: true}, {Kind: target.Only, Key: 2}}, c.requests)
}

func TestRetriesTakeTurnsWithNewEventsUntilOneFails(t *testing.T) {
	// The retries are the batches 1 to 4.
	require.Equal(t, []uint64{1, 5, 2, 6, 3, 7}, chooserOf(dueBatches{retries: 4, firsts: 50}).makeAttempts(6, noneFails))

	// When they fail, retries get one turn in 16, and the oldest alternates with the newest.
	isRetry := func(first uint64) bool { return first <= 5 }
	retryByTurn := map[int]uint64{}
	for turn, first := range chooserOf(dueBatches{retries: 5, firsts: 70}).makeAttempts(65, isRetry) {
		if isRetry(first) {
			retryByTurn[turn] = first
		}
	}
	require.Equal(t, map[int]uint64{0: 1, 16: 5, 32: 2, 48: 4, 64: 3}, retryByTurn)
}

// When the retry of batch 1 fails, the newest batch (9) jumps the queue of retries. It has probably met a passing fault, and
// should not wait behind old events that always fail.
func TestAfterAFailedRetryTheNewestEventGoesNextWhereverItWaits(t *testing.T) {
	c := chooserOf(dueBatches{})
	for _, first := range []uint64{1, 2, 9, 3} {
		c.schedule.add(&trackedBatch{first: first, attempts: 1}, time.Time{})
	}

	require.Equal(t, []uint64{1, 9, 2, 3}, c.makeAttempts(4, func(first uint64) bool { return first == 1 }))
}

// When the oldest batches keep failing, the chooser searches the rest of the queue for ones that succeed. It must find them
// all with few wasted attempts, even if the newest batches fail too.
func TestASearchFindsAllGoodEventsBetweenTwoBurstsOfFailingOnes(t *testing.T) {
	// Of 1000 batches, only 401 to 700 succeed.
	const goodBatches, allowedFailures = 300, 45
	fails := func(first uint64) bool { return first <= 400 || first > 700 }
	c := chooserOf(dueBatches{firsts: 1000})

	tried := c.makeAttempts(goodBatches+allowedFailures, fails)

	require.Equal(t, []uint64{1, 2, 3, 4, 5, 6, 7, 8}, tried[:burstFailures], "the oldest batches go first")
	require.Equal(t, uint64(1000), tried[burstFailures], "the search begins at the newest batch")
	succeeded := slices.DeleteFunc(slices.Clone(tried), fails)
	require.Len(t, succeeded, goodBatches)

	// During the search, one attempt in 16 still takes the oldest batch.
	const oldestEvery = 16
	oldestWaiting := func() uint64 { return c.schedule.firstAttempts.front().first }
	attemptsInSearch := len(tried) - burstFailures
	takenFromFront := burstFailures + attemptsInSearch/oldestEvery
	require.Equal(t, uint64(takenFromFront+1), oldestWaiting())

	// Once such an attempt succeeds, the search ends and batches go in order again.
	c.makeAttempts(oldestEvery, noneFails)
	next := oldestWaiting()
	require.Equal(t, []uint64{next, next + 1, next + 2}, c.makeAttempts(3, fails))
}

// When the oldest batches keep failing, the chooser samples the rest of the queue, and works outwards from each sample that
// succeeds. This search finds separate stretches of good batches without starving the retries.
func TestASearchFindsSeveralRunsOfGoodEventsAndLeavesRetriesTheirTurns(t *testing.T) {
	// The 200 good events are 201 to 300 and 901 to 1000. The failing retries get one turn in 16.
	fails := func(first uint64) bool { return (first <= 200 || first > 300) && first <= 900 }
	c := chooserOf(dueBatches{retries: 50, firsts: 950})

	const attempts = 320
	succeeded := slices.DeleteFunc(c.makeAttempts(attempts, fails), fails)

	require.Len(t, succeeded, 200)
	require.Equal(t, 50-attempts/16, c.schedule.retries.len(), "retries that still wait")

	// A search that has worked its way down to the first batch goes back to sampling.
	_, from := (&search{found: 1, down: true}).next(c.schedule.firstAttempts.all())
	require.Equal(t, sample, from, "nothing is left below the last find")
}
