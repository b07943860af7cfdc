package emit

import (
	"time"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A parked batch is held for an operator once the destination has rejected it for good, or its retries are exhausted. It then
// waits in schedule.held, where the chooser never looks. Nothing records the hold itself: it follows from the committed
// failures and the spec, so the next Run holds the batch too, unless the spec now allows more retries. A rejected batch that
// isn't parked waits in schedule.rejected instead, to become a dead letter.

const causeRejected = "the destination rejected it permanently"

// holdIfLast holds the batch if no automatic attempt may follow its latest failure. A batch is held as exhausted only if that
// failure was reported as parked, so that operators can find the batch.
func (p *push) holdIfLast(batch *trackedBatch, failure delivery.Attempt, parked bool) {
	batch.pushed.heldAfter = nil

	rejected := delivery.RejectedForGood(failure.Class, failure.Cause)
	tried := batch.tried(failure.Class)
	exhausted := parked && p.cfg.Emitter.ParkedExhausted(tried.Attempts, spec.Duration(tried.used()), failure.Cause)
	if !rejected && !exhausted {
		return
	}

	batch.pushed.heldAfter = new(failure)
	batch.pushed.mustGiveUp = !parked
	batch.due = time.Time{}

	// The batch no longer waits for a rate limit, although its key stays throttled for as long as the destination asked.
	p.setLimited(batch, false)
}

// releaseHeld makes the held batches due, because an operator has asked for it.
func (p *push) releaseHeld(now time.Time) {
	p.releasedAt = p.cfg.Now()
	for _, queue := range []*fifo[*trackedBatch]{&p.schedule.rejected, &p.schedule.held} {
		for queue.len() > 0 {
			batch := queue.pop()
			batch.pushed.heldAfter = nil
			batch.due = time.Time{}
			p.schedule.add(batch, now)
		}
	}
}

// resending counts the parked batches that releaseHeld has made due, and that have not failed again. The replicated state has
// them as parked until they are delivered.
func (p *push) resending() (n int) {
	if p.releasedAt.IsZero() {
		return 0
	}

	for batch, state := range p.run.stuck {
		if state == stuckParked && batch.pushed.heldAfter == nil && !batch.lastFailed.After(p.releasedAt) {
			n++
		}
	}
	return n
}

// giveUpRejected turns rejected batches into dead letters, without another attempt, unless they are parked. Either the spec no
// longer parks them, or an earlier Run has given them up and could not write their dead letters (reportUnwritten).
//
// An exhausted batch is held only while it is parked. Otherwise it is given up after its next failure, like any batch without
// retries left.
func (p *push) giveUpRejected(now time.Time) {
	// Rejected batches get free slots before any others, so unreadable ones would keep all slots busy. The whole queue therefore
	// pauses after a failed read, and then uses only one slot for as long as a batch is unreadable.
	if now.Before(p.giveUpAt) {
		p.wakeAt = earliest(p.wakeAt, p.giveUpAt)
		return
	}

	for p.schedule.rejected.len() > 0 && (p.unreadable == nil || p.givingUp == 0) {
		if !p.giveUpFront(&p.schedule.rejected, causeRejected) {
			return
		}
	}
}
