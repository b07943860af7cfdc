package emit

import (
	"time"

	"penstock/emit/target"
)

// chooser decides which batch of push gets the next attempt. next is its entry point, and learn tells it the results.
// It starts nothing and reads no clock. The loop goroutine owns it.
//
// Failing events must not hold up the rest. Sending the oldest due batch first would not achieve that, because a few
// thousand events that always fail would fill every slot with their retries. Always preferring first attempts would starve
// the retries of a busy emitter instead. So the two have separate queues, and retries yield more turns while they fail.
//
// next applies these rules, in this order:
//
//  1. A batch must be due, and a slot must be free.
//  2. A batch whose key the destination has rate-limited waits until that limit ends (throttledkeys.go). One that has
//     expired is discarded (expiry.go).
//  3. First attempts and retries take turns. After a retry has failed, retries skip yieldTurns turns while first attempts
//     wait. If the queue whose turn it is has nothing that may start, the other one goes.
//  4. Retries use at most half of the slots.
//  5. Each queue offers its head. But after every other failed retry, the newest retry moves to the head. And while the
//     oldest first attempts keep failing, the search offers others (search.go).
//  6. The attempt must get its memory. A queue without a running attempt keeps its turn until then, because small batches
//     from the other queue could otherwise pass a large one forever.
//  7. The throttle must grant a permit. It has the breakers, the slow start, the rate and the pacer (package target).
//
// An operator's retry bypasses the chooser (urgent.go), and so do the additional batches of a join (join.go).
type chooser struct {
	schedule  *schedule
	slots     *slots
	throttle  throttle
	payloads  payloadMemory
	firstKind target.Kind // of a first attempt

	// These fields implement rule 2.
	throttled throttledKeys
	tryExpire func(*trackedBatch) bool // nil without expire_after

	// These fields implement rule 3.
	lastWasRetry bool
	turnsToSkip  int // first attempts that go before the next retry

	// These fields implement rule 5.
	failedRetries  int
	headFailures   int // failed first attempts from the head of their queue, in a row
	turnsSinceHead int // first attempts from elsewhere, in a row
	search         search
}

// throttle is the part of a target.Target that the chooser needs.
type throttle interface {
	Admit(now time.Time, q target.Request) (p target.Permit, again time.Time)
}

// payloadMemory is what the chooser needs to know about the memory of its Run.
type payloadMemory interface {
	// acquireMemory returns the account to charge for an attempt at the batch, or false if the attempt has to wait.
	acquireMemory(batch *trackedBatch) (*attemptAccount, bool)
	// charge keeps that memory until the attempt ends.
	charge(batch *trackedBatch, account *attemptAccount)
	// shed may drop the payload of a batch that has to wait.
	shed(batch *trackedBatch)
}

const (
	// yieldTurns limits attempts that will probably fail to one in 16, while others wait.
	yieldTurns = 15
	// burstFailures failures in a row suggest that the queue of first attempts begins with a burst of failing events.
	burstFailures = 8
	// latestRetries bounds the work of preferNewestRetry.
	latestRetries = 1024
	// throttlePoll is the wait if the throttle cannot say when it will grant a permit.
	throttlePoll = 50 * time.Millisecond
)

// next removes the chosen batch from the schedule, and returns it with a slot, its memory and a permit. It returns nil if
// none may start.
//
// askAgain is zero unless the throttle has denied a permit. It can be set together with a batch, because the throttle may
// stop only one of the queues.
func (c *chooser) next(now time.Time) (chosen *trackedBatch, askAgain time.Time) {
	if !c.slots.anyFree() {
		return nil, time.Time{}
	}

	c.skipIneligible(firstQueue, now)
	c.skipIneligible(retryQueue, now)
	for _, kind := range c.turnOrder() {
		if !c.offers(kind) {
			continue
		}

		batch := c.candidate(kind)
		account, ok := c.payloads.acquireMemory(batch)
		if !ok {
			if c.running(kind) == 0 {
				break
			}
			continue
		}

		permit, again := c.throttle.Admit(now, c.request(batch, kind))
		if permit.Granted() {
			batch.pushed.permit = permit
			c.grant(kind)
			c.payloads.charge(batch, account)
			return batch, askAgain
		}

		if again.IsZero() {
			again = now.Add(throttlePoll) // a replay may have the slot, and its end will not wake the loop
		}
		askAgain = earliest(askAgain, again)
	}
	return nil, askAgain
}

// skipIneligible removes candidates from the queue until it offers one that has not expired, and whose key is not throttled.
func (c *chooser) skipIneligible(kind queueKind, now time.Time) {
	if len(c.throttled) == 0 && c.tryExpire == nil {
		return
	}

	for c.offers(kind) {
		switch batch := c.candidate(kind); {
		case c.tryExpire != nil && c.tryExpire(batch):
			c.takeCandidate(kind)
		case c.throttled[batch.key].After(now):
			c.takeCandidate(kind)
			batch.due = c.throttled[batch.key]
			c.schedule.add(batch, now)
			c.payloads.shed(batch)
		default:
			return
		}
	}
}

// running returns the number of attempts that hold a slot for the queue.
func (c *chooser) running(kind queueKind) int {
	if kind == retryQueue {
		return c.slots.retries
	}
	return c.slots.used - c.slots.retries
}

// turnOrder returns both queues, first the one whose turn it is.
func (c *chooser) turnOrder() [2]queueKind {
	if !c.lastWasRetry && c.turnsToSkip == 0 {
		return [2]queueKind{retryQueue, firstQueue}
	}
	return [2]queueKind{firstQueue, retryQueue}
}

// offers reports whether the queue has a candidate. Retries use at most half of the slots, also while the others are idle,
// because an attempt that hangs cannot give its slot back.
func (c *chooser) offers(kind queueKind) bool {
	if kind == retryQueue && c.slots.retries >= max(1, c.slots.size/2) {
		return false
	}
	return c.schedule.queue(kind).len() > 0
}

// searching reports whether first attempts start from other places than the head of their queue, to get past a burst
// of failing events. One in 16 still starts from the head, and the first success there ends this.
func (c *chooser) searching() bool { return c.headFailures >= burstFailures }

// locate returns the index of the candidate in its queue, which must offer one.
func (c *chooser) locate(kind queueKind) (index int, from origin) {
	queue := c.schedule.queue(kind)
	if kind == firstQueue && c.searching() && c.turnsSinceHead < yieldTurns && queue.len() > 1 {
		return c.search.next(queue.all())
	}
	return 0, oldest
}

// candidate returns the batch that the queue offers, and changes nothing.
func (c *chooser) candidate(kind queueKind) *trackedBatch {
	index, _ := c.locate(kind)
	return c.schedule.queue(kind).all()[index]
}

// takeCandidate removes and returns the result of candidate.
func (c *chooser) takeCandidate(kind queueKind) *trackedBatch {
	index, from := c.locate(kind)
	batch := c.schedule.queue(kind).take(index)
	batch.pushed.origin = from
	if from == sample {
		c.search.samples++
	}
	return batch
}

func (c *chooser) request(batch *trackedBatch, kind queueKind) target.Request {
	q := target.Request{Kind: c.firstKind, Key: batch.key, Limited: batch.pushed.limited}
	if kind == retryQueue {
		q.Kind = target.Retry
	}
	return q
}

// grant gives the candidate of the queue a slot, and counts the turn.
func (c *chooser) grant(kind queueKind) {
	batch := c.takeCandidate(kind)
	c.lastWasRetry = kind == retryQueue
	if kind == retryQueue {
		c.slots.take(batch, phaseRetrying)
		return
	}

	c.slots.take(batch, phaseSending)
	c.turnsToSkip = max(0, c.turnsToSkip-1)
	if batch.pushed.origin == oldest {
		c.turnsSinceHead = 0
	} else {
		c.turnsSinceHead++
	}
}

// learn notes whether the attempt at the batch has failed. Call it before the attempt is counted.
func (c *chooser) learn(batch *trackedBatch, failed bool) {
	switch {
	case batch.attempts > 0 && failed:
		c.turnsToSkip = min(c.turnsToSkip+yieldTurns, yieldTurns*c.slots.size)
		c.failedRetries++
		if c.failedRetries%2 == 1 {
			c.preferNewestRetry()
		}
	case batch.attempts > 0:
		// A successful retry changes nothing.
	case batch.pushed.origin != oldest:
		c.search.learn(batch, failed)
	case failed:
		c.headFailures++
	default:
		c.headFailures = 0
		c.search = search{}
	}
}

// preferNewestRetry lets the newest event among the latest due retries go next. It probably hit a transient fault, and
// should not wait behind thousands of events that always fail.
func (c *chooser) preferNewestRetry() {
	retries := &c.schedule.retries
	all := retries.all()
	if len(all) < 2 {
		return
	}

	newest := len(all) - 1
	for i := max(0, len(all)-latestRetries); i < len(all); i++ {
		if all[i].first > all[newest].first {
			newest = i
		}
	}
	retries.pushFront(retries.take(newest))
}
