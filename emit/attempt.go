package emit

import (
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// attemptDone is the report of a goroutine that has loaded a batch, and then sent it unless cause is set.
type attemptDone struct {
	bs         *trackedBatch
	deliveries []Delivery
	join       *join        // nil for a single batch
	payloads   [][]Delivery // instead of deliveries, of the members of a join
	sent       target.Sent
	err        error  // the payload could not be reloaded
	gone       bool   // the batch is no longer pending
	cause      string // if set, the reason to give up without an attempt
}

// startAttempts fills the free slots.
func (p *push) startAttempts(now time.Time) {
	p.wakeAt = time.Time{}
	p.startRequested(now)
	p.giveUpSpent(now)
	for p.run.mayStart() {
		bs, askAgain := p.chooser.next(now)
		p.wakeAt = earliest(p.wakeAt, askAgain)
		if bs == nil {
			return
		}
		if j := p.joinTo(bs); j != nil {
			p.launchJoin(j)
			continue
		}
		if p.cfg.atMostOnce() && !bs.pushed.announced {
			// Keep the slot during the commit, so that an announced attempt can be sent immediately.
			p.run.outbox.note(bs, delivery.Attempted, bs.newOutcome(p.cfg.Now()))
			continue
		}
		p.launch(bs, "")
	}
}

// launch loads the payload of bs in a new goroutine, and sends it unless there is a cause to give up. bs must hold
// a slot, and a permit to be sent. The goroutine reads only the fields of bs that cannot change until it reports.
func (p *push) launch(bs *trackedBatch, cause string) {
	deliveries := bs.deliveries
	prior := Prior{Attempts: bs.attempts}
	p.run.memory.reserve(bs)
	p.run.background(func() func() {
		d := attemptDone{bs: bs, deliveries: deliveries, cause: cause}
		if d.deliveries == nil {
			d.deliveries, d.gone, d.err = p.run.reader.reload(p.run.attemptCtx, bs.first)
		}
		if d.err == nil && !d.gone && cause == "" {
			d.sent = bs.pushed.permit.Send(p.run.attemptCtx, &Batch{ID: bs.id, First: bs.first, Last: bs.last, Deliveries: d.deliveries, Prior: prior})
		}
		return func() { p.onAttempt(d) }
	})
}

// onAttempt frees the slot and acts on the result. The permit ends here and not in the goroutine, so that no
// attempt can take the slot before a rate-limited key is held.
func (p *push) onAttempt(d attemptDone) {
	bs := d.bs
	now := time.Now()
	p.run.memory.unreserve(bs)
	if d.cause == "" {
		bs.pushed.permit.End(now, d.sent)
		if bs.operator != nil {
			p.onRequested(&d)
		}
	}
	if d.sent.Fate == target.Answered {
		p.chooser.learn(bs, !d.sent.OK && !target.Rejected(d.sent.Class))
	}
	p.run.slots.release(bs)
	if d.sent.OK || d.sent.Failures != nil {
		p.joinLimit = min(2*p.joinLimit, max(1, p.cfg.Emitter.Batch.Events))
	}
	if d.sent.OK && bs.attempts > 0 {
		p.hurryRest(now)
	}
	switch {
	case d.join != nil:
		p.onJoin(d.join, &d, now)
	case d.gone:
		p.run.finish(bs)
	case d.err != nil || d.sent.Fate == target.NotMade:
		bs.due = now.Add(time.Second)
		p.putBack(bs, now)
	case d.cause != "":
		p.run.memory.load(bs, d.deliveries)
		p.onBacklog(bs, d.cause)
	case d.sent.Fate == target.Withheld:
		if p.run.deps.Lease.Valid() { // the epoch has ended, so nothing else keeps the loop from spinning
			bs.due = now.Add(leasePoll)
		}
		p.putBack(bs, now)
	default:
		p.run.memory.load(bs, d.deliveries)
		p.onSent(bs, &d.sent, now)
	}
}

// putBack returns bs to the schedule, because it was neither sent nor given up.
func (p *push) putBack(bs *trackedBatch, now time.Time) {
	if bs.phase == phaseGivingUp {
		bs.phase = phaseWaiting
		p.givingUp--
	}
	p.schedule.add(bs, now)
}

// onSent acts on an attempt that may have reached the destination.
func (p *push) onSent(bs *trackedBatch, sent *target.Sent, now time.Time) {
	switch cutOff := sent.Fate == target.CutOff; {
	case sent.OK:
		p.onDelivered(bs)
	case cutOff && !p.cfg.atMostOnce():
		// This does not count as an attempt. The delivery stays pending for the next Run.
		p.schedule.add(bs, now)
	case sent.Failures != nil:
		p.divide(bs, sent.Result)
	case cutOff:
		p.onFailed(bs, Result{Class: delivery.ClassTransient, Reason: "cut off at shutdown; the destination may have it"})
	default:
		p.onFailed(bs, sent.Result)
	}
}

func (p *push) onDelivered(bs *trackedBatch) {
	bs.attempts++
	bs.unreported++
	p.failures.succeeded()
	out := bs.newOutcome(p.cfg.Now())
	p.run.resolve(bs, delivery.Delivered, out)
	p.run.leaveLanes(bs)
}

const causePoison = "the event cannot be encoded for this destination"

func (p *push) onFailed(bs *trackedBatch, res Result) {
	res.Reason = oneLine(res.Reason)
	p.failures.failed(&res)

	bs.attempts++
	bs.unreported++
	bs.pushed.failedHere = true
	p.anyFailed = true
	out := bs.newOutcome(p.cfg.Now())
	out.Class = res.Class
	out.Status = res.Status
	out.Reason = res.Reason
	bs.lastFailed = out.At
	if bs.firstFailed.IsZero() {
		bs.firstFailed = out.At
	}
	p.run.memory.remember(bs, out, res.Body)
	p.noteAnswer(bs, time.Now(), res.Status, res.RetryAfter)

	if p.cfg.atMostOnce() {
		p.run.resolve(bs, delivery.Lost, out)
		return
	}
	if p.cfg.Resolved != nil && p.cfg.Resolved(bs.first, bs.last) { // by a discard, or by a late outcome of the previous Run
		bs.answer(ReplayResolved, "")
		p.run.finish(bs)
		return
	}
	if res.Class == delivery.ClassPoison {
		p.run.letters.add(bs, delivery.Poison, res.Class, causePoison, out)
		return
	}
	cause := p.spent(bs, res.Class)
	if cause == "" || p.run.parks(bs) {
		out.RetryAfter = res.RetryAfter
		p.retryLater(bs, out)
		return
	}
	p.run.letters.add(bs, delivery.Dead, res.Class, cause, out)
}

// spent returns the reason to give up on bs, or "" to keep retrying. It requires a failure in this Run:
// failures under earlier owners are not enough.
func (p *push) spent(bs *trackedBatch, class delivery.Class) string {
	if !bs.pushed.failedHere {
		return ""
	}
	return Spent(p.cfg.Emitter.Retry, bs.tried(class))
}

// retryLater reports the failed attempt, and sets the time of the next one.
func (p *push) retryLater(bs *trackedBatch, out Outcome) {
	next := p.plan(bs, out.Class, out.RetryAfter)
	if p.run.stuck[bs] != notStuck {
		out.Head = bs.deliveries[0].Position
		out.Parked = next.Parked
	}
	p.run.outbox.note(bs, delivery.Failed, out)
	now := time.Now()
	bs.due = now.Add(next.At.Sub(bs.lastFailed))
	p.schedule.add(bs, now)
	p.run.memory.shed(bs)
}

// plan returns the next attempt at bs, which has failed and is in its lanes, and notes whether bs is stuck.
func (p *push) plan(bs *trackedBatch, class delivery.Class, asked time.Duration) NextAttempt {
	next := Next(p.cfg.Emitter.Retry, bs.seed, bs.tried(class), p.run.parks(bs), asked)
	switch {
	case next.Parked:
		p.run.stuck[bs] = stuckParked
	case bs.keys != nil:
		p.run.stuck[bs] = stuckRetrying
	}
	return next
}
