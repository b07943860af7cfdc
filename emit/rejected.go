package emit

import (
	"time"

	"penstock/internal/delivery"
)

// A parked batch that the destination has rejected for good waits in schedule.rejected, where the chooser never looks. The
// class and cause of its failure are committed, so the next Run puts it there too.

const causeRejected = "the destination rejected it permanently"

// noteRejection records whether the batch's latest failure rules out further attempts.
func (batch *trackedBatch) noteRejection(failure delivery.Attempt) {
	batch.pushed.rejection = nil
	if delivery.RejectedForGood(failure.Class, failure.Cause) {
		batch.pushed.rejection = new(failure)
	}
}

// releaseRejected makes the rejected batches due, because an operator has asked for it.
func (p *push) releaseRejected(now time.Time) {
	p.releasedAt = p.cfg.Now()
	for p.schedule.rejected.len() > 0 {
		batch := p.schedule.rejected.pop()
		batch.pushed.rejection = nil
		batch.due = time.Time{}
		p.schedule.add(batch, now)
	}
}

// resumeRejection takes over a rejection from an earlier Run. An operator who fixes the spec and then retries the emitter
// may be faster than the reader of the new Run, so that retry also covers the batches that are read after it.
func (p *push) resumeRejection(batch *trackedBatch, failure delivery.Attempt) {
	batch.noteRejection(failure)
	if batch.pushed.rejection == nil {
		return
	}

	batch.due = time.Time{}
	if failure.At.Before(p.releasedAt) {
		batch.pushed.rejection = nil
	}
}

// giveUpRejected turns rejected batches into dead letters, without another attempt, if the spec no longer parks them.
func (p *push) giveUpRejected(now time.Time) {
	for p.schedule.rejected.len() > 0 {
		batch := p.schedule.rejected.front()
		if p.run.parks(batch) || batch.due.After(now) || !p.giveUpFront(&p.schedule.rejected, causeRejected) {
			return
		}
	}
}
