package emit

import (
	"time"

	"penstock/emit/target"
)

func (p *push) withdraw(match func(*trackedBatch) bool) []*trackedBatch {
	return p.schedule.remove(match)
}

func (p *push) withdrawOne(batch *trackedBatch) bool { return p.schedule.removeOne(batch) }

func (p *push) retryNow(batch *trackedBatch) { p.requested.push(batch) }

// startRequested gives free slots to the attempts that operators have asked for.
func (p *push) startRequested(now time.Time) {
	for p.requested.len() > 0 && p.run.mayStart() && p.run.slots.anyFree() {
		account, ok := p.run.acquireMemory(p.requested.front())
		if !ok {
			return
		}

		batch := p.requested.pop()
		p.run.slots.take(batch, phaseSending)
		p.run.memory.charge(batch, account)
		batch.pushed.permit, _ = p.run.deps.Target.Admit(now, target.Request{Kind: target.Urgent})
		p.launch(batch, "")
	}
}

const detailInterrupted = "interrupted; look up the event with penstock explain"

// onRequested ends an attempt that an operator asked for. After a success, finish gives the operator the result.
func (p *push) onRequested(d *attemptDone) {
	switch {
	case d.gone:
		d.batch.respond(ReplayResolved, "")
	case d.sent.Fate == target.CutOff:
		d.batch.respond(ReplayUnknown, detailInterrupted)
	case d.sent.Fate != target.Responded:
		d.batch.respond(ReplayNotSent, "the emitter is not ready for it; try again")
	case d.sent.OK:
		delete(p.chooser.throttled, d.batch.key)
	case d.join == nil:
		// A failed join says nothing about its leader, which may have been delivered while another member failed.
		d.batch.respond(ReplayFailed, OneLine(d.sent.Reason))
	}
}

// respondToMembers answers the operators whose batch was in a join and may not have been delivered. Otherwise they would get
// the result of whatever happens to the batch next, such as its expiry, as if this attempt had not been made.
func (d *attemptDone) respondToMembers() {
	for i, batch := range d.join.members {
		if batch.operator == nil {
			continue
		}

		switch d.sent.Fate {
		case target.CutOff:
			batch.respond(ReplayUnknown, detailInterrupted)
		case target.Responded:
			for _, res := range d.sent.Runs(d.payloads[i]) {
				if !res.OK {
					batch.respond(ReplayFailed, OneLine(res.Reason))
				}
			}
		}
	}
}

// hurryWindow is how long after RetryAll a successful retry ends the waits of the other retries.
const hurryWindow = time.Minute

func (p *push) retryAll(now time.Time) (stuck int) {
	p.hurryUntil = now.Add(hurryWindow)
	p.releaseHeld(now)

	others := 0
	p.hurry(now, func(batch *trackedBatch) bool {
		if p.run.stuck[batch] != notStuck {
			stuck++
			return true
		}
		others++
		return others == 1
	})
	return stuck
}

// hurryRest makes all remaining retries due if an operator has recently called RetryAll. It is called only when a retry
// succeeds, because the success of a new event proves nothing about the failed ones.
func (p *push) hurryRest(now time.Time) {
	if now.Before(p.hurryUntil) {
		p.hurryUntil = time.Time{}
		p.hurry(now, func(*trackedBatch) bool { return true })
	}
}

// hurry makes the chosen retries due.
func (p *push) hurry(now time.Time, chosen func(*trackedBatch) bool) {
	match := func(batch *trackedBatch) bool { return batch.attempts > 0 && !batch.pushed.limited && chosen(batch) }
	for _, batch := range p.schedule.remove(match) {
		batch.due = time.Time{}
		p.schedule.add(batch, now)
	}
}
