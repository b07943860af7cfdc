package emit

import (
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// A request to the destination and a commit to the log cannot be made atomic, so a crash can always fall between the two.
// Push sends first and commits the outcome afterwards. A crash then leaves the batch pending, and the next Run sends it
// again with the same ids, so the destination may see a duplicate but misses nothing. An at-most-once channel makes the
// opposite choice: it commits an announcement, then sends once, and counts an announced batch without an outcome as lost
// (push.enter).
//
// An attempt begins in the loop (startAttempts), runs in a goroutine (launch), and ends in the loop again (onAttempt).
// Leaving aside at-most-once channels, joins (join.go) and results for single events (partial.go), these are its
// consequences:
//
//	delivered                         the outcome is queued, and the next batch of its key may go at once
//	failed, with retries left         the failure is queued for commit, and the batch waits for its backoff
//	failed for good, or budget spent  the batch becomes dead letters (letterwriter.go), or is parked (parkwriter.go, held.go)
//	poison                            the batch becomes poison, or is parked
//	withheld, not made or cut off     the batch returns to the schedule, and its retry budget is not charged
//
// The sink decides which kind a failure is. For a webhook (webhook/classify.go), network errors, 5xx, 429, 401 and 403 are among
// those that are retried, while most other 4xx are permanent, which is what "failed for good" means here. If the destination
// itself gave such a response, the batch also counts as rejected, and only an operator sends it again
// (delivery.RejectedForGood).

// attemptDone is the report of a goroutine that has loaded a batch, and then sent it unless cause is set.
type attemptDone struct {
	batch      *trackedBatch
	deliveries []Delivery
	join       *join        // nil for a single batch
	payloads   [][]Delivery // for a join, the deliveries of each member; replaces deliveries
	sent       target.Sent
	err        error  // the payload could not be reloaded
	gone       bool   // the batch is no longer pending
	cause      string // if set, the reason to give up without an attempt

	leaseEnd <-chan struct{} // of the lease under which the attempt began
}

// startAttempts fills the free slots.
func (p *push) startAttempts(now time.Time) {
	p.wakeAt = time.Time{}
	p.startRequested(now)
	p.giveUpRejected(now)
	p.giveUpSpent(now)

	// An operator's retry that is still waiting lacks a slot or memory, and gets the next that is free.
	for p.run.mayStart() && p.requested.len() == 0 {
		batch, askAgain := p.chooser.next(now)
		p.wakeAt = earliest(p.wakeAt, askAgain)
		if batch == nil {
			return
		}

		if j := p.joinTo(batch); j != nil {
			p.launchJoin(j)
			continue
		}

		if p.cfg.atMostOnce() && !batch.pushed.announced {
			// Keep the slot and the memory during the commit, so that an announced attempt can be sent immediately.
			p.run.outbox.note(batch, delivery.Attempted, batch.newOutcome(p.cfg.Now()))
			continue
		}

		p.launch(batch, "")
	}
}

// launch loads the payload of the batch in a new goroutine, and sends it unless there is a cause to give up. The batch
// must hold a slot and its memory, and a permit to be sent. The goroutine reads only fields that cannot change until it reports.
func (p *push) launch(batch *trackedBatch, cause string) {
	deliveries := batch.deliveries
	prior := Prior{Attempts: batch.attempts}
	requested := batch.operator != nil
	obstacle := batch.pushed.obstacle
	parks := p.parksPoison(batch)
	leaseEnd := p.run.leaseEnd

	p.run.background(func() func() {
		d := attemptDone{batch: batch, deliveries: deliveries, cause: cause, leaseEnd: leaseEnd}
		if d.deliveries == nil {
			d.deliveries, d.gone, d.err = p.run.reader.reload(p.run.attemptCtx, batch.first)
		}

		// The batch may expire while its payload is read or the sink waits. An operator's request overrides the expiry.
		tooLate := func() bool { return !requested && p.run.tooLateToSend(batch) }
		switch {
		case d.err != nil || d.gone || cause != "" || tooLate():
		case obstacle != nil:
			d.sent = stoppedBy(obstacle)
		default:
			d.sent = batch.pushed.permit.Send(p.run.attemptCtx, &Batch{
				ID:          batch.id,
				First:       batch.first,
				Last:        batch.last,
				Deliveries:  d.deliveries,
				Prior:       prior,
				Parks:       parks,
				FirstPoison: p.cfg.FirstPoison,
				TooLate:     tooLate,
			})
		}
		return func() { p.onAttempt(d) }
	})
}

// stoppedBy returns the result of an attempt at a batch with an obstacle.
func stoppedBy(o *Obstacle) target.Sent {
	return target.Sent{Fate: target.Responded, Result: Result{
		Unsent: true,
		Class:  delivery.ClassPermanent,
		Cause:  o.Cause,
		Reason: delivery.NothingSent + o.Reason,
	}}
}

// parksPoison reports whether the batch holds its keys even if its sink calls it poison.
func (p *push) parksPoison(batch *trackedBatch) bool { return p.cfg.ParksPoison && p.run.parks(batch) }

// onAttempt frees the slot and handles the result. The permit ends here and not in the goroutine, so that no
// attempt can take the slot before the key of a rate-limited batch is throttled.
func (p *push) onAttempt(d attemptDone) {
	batch := d.batch
	now := time.Now()
	p.run.memory.release(batch)
	p.noteReload(&d)
	batch.endRelease(d.sent)

	if d.cause == "" {
		batch.pushed.permit.End(now, d.sent)
		if d.join != nil {
			d.respondToMembers()
		}
		if batch.operator != nil {
			p.onRequested(&d)
		}
	}

	if d.sent.Fate == target.Responded && !d.sent.Unsent {
		failed := !d.sent.OK && !d.sent.Class.BlamesEvents()
		p.chooser.learn(batch, failed)
		if failed {
			p.outage.add(&d, now)
		}
	}
	p.run.slots.release(batch)

	if d.sent.OK || d.sent.Failures != nil {
		p.joinLimit = min(2*p.joinLimit, max(1, p.cfg.Emitter.Batch.Events))
	}
	if d.sent.OK && batch.attempts > 0 {
		p.hurryRest(now)
	}
	if p.endEarlyRetry(&d, now) {
		return
	}

	switch {
	case d.join != nil:
		p.onJoin(d.join, &d, now)
	case d.gone:
		p.run.finish(batch)
	case d.err != nil || d.sent.Fate == target.NotMade:
		batch.due = now.Add(time.Second)
		if batch.pushed.heldAfter != nil && batch.pushed.mustGiveUp {
			p.giveUpAt = batch.due
		}
		p.putBack(batch, now)
	case d.cause != "":
		p.run.memory.load(batch, d.deliveries)
		p.finishGivingUp(batch, d.cause)
	case d.sent.Fate == target.Withheld:
		// If the lease is valid, the attempt was withheld because the Run is fenced or the batch has expired. Pause, or
		// the loop would spin.
		if p.run.deps.Lease.Valid() {
			batch.due = now.Add(withheldPause)
		}
		p.putBack(batch, now)
	default:
		p.run.memory.load(batch, d.deliveries)
		p.onSent(batch, &d.sent, now)
	}
}

// noteReload logs when dropped payloads begin and cease to be unreadable.
func (p *push) noteReload(d *attemptDone) {
	// Reading a batch that was resolved elsewhere times out, unless a later one is pending.
	if d.err != nil && p.cfg.Resolved != nil && p.cfg.Resolved(d.batch.first, d.batch.last) {
		d.err = nil
		d.gone = true
	}

	switch {
	case d.err != nil && p.unreadable == nil && !p.run.stop.stopping:
		p.unreadable = d.batch
		p.run.log.Error("pending deliveries cannot be read", "after", d.batch.first-1, "error", d.err)
	case d.err == nil && p.unreadable == d.batch:
		p.unreadable = nil
		p.run.log.Info("pending deliveries can be read again")
	}
}

// putBack returns the batch to the schedule, because it was neither sent nor given up.
func (p *push) putBack(batch *trackedBatch, now time.Time) {
	if batch.phase == phaseGivingUp {
		batch.phase = phaseWaiting
		p.givingUp--
	}
	p.schedule.add(batch, now)
}

// onSent handles an attempt that may have reached the destination.
func (p *push) onSent(batch *trackedBatch, sent *target.Sent, now time.Time) {
	switch cutOff := sent.Fate == target.CutOff; {
	case sent.OK:
		p.onDelivered(batch)
	case cutOff && !p.cfg.atMostOnce():
		// Penstock cut the attempt off, which says nothing about the destination, so it does not count. The delivery stays
		// pending for the next Run.
		p.schedule.add(batch, now)
	case sent.Failures != nil:
		p.divide(batch, sent.Result)
	case cutOff:
		p.onFailed(batch, Result{Class: delivery.ClassTransient, Reason: "cut off at shutdown; the destination may have it"})
	default:
		p.onFailed(batch, sent.Result)
	}
}

func (p *push) onDelivered(batch *trackedBatch) {
	batch.attempts++
	batch.unreported++
	p.failures.succeeded()

	out := batch.newOutcome(p.cfg.Now())
	p.run.resolve(batch, delivery.Delivered, out)

	// The next batch of the key does not wait for this outcome to commit (see lanes).
	p.run.leaveLanes(batch)
}

const (
	causePoison = "the event cannot be encoded for this destination"
	causeInSpec = "the emitter's spec cannot be applied to it"
)

// onFailed records a failed attempt, and then either schedules a retry or gives up on the batch.
func (p *push) onFailed(batch *trackedBatch, res Result) {
	res.Reason = OneLine(res.Reason)
	p.failures.failed(&res)

	batch.attempts++
	batch.unreported++
	batch.pushed.failedHere = true

	out := batch.newOutcome(p.cfg.Now())
	out.Class = res.Class
	out.Status = res.Status
	out.Cause = res.Cause
	out.Reason = res.Reason

	p.excuseMistakeInSpec(batch, out.At)
	out.Excused = batch.pushed.excused
	batch.lastFailed = out.At
	if batch.firstFailed.IsZero() {
		batch.firstFailed = out.At
	}
	p.run.memory.remember(batch, out, res.Body)
	p.noteResponse(batch, time.Now(), res.Class, res.RetryAfter)

	if p.cfg.atMostOnce() {
		p.run.resolve(batch, delivery.Lost, out)
		return
	}

	// A discard, or a late outcome from the previous Run, may have resolved the batch in the meantime.
	if p.cfg.Resolved != nil && p.cfg.Resolved(batch.first, batch.last) {
		batch.respond(ReplayResolved, "")
		p.run.finish(batch)
		return
	}

	// Poison is a fault of the event itself, which no retry can fix.
	if res.Class == delivery.ClassPoison && !p.parksPoison(batch) {
		p.run.letters.add(batch, delivery.Poison, res.Class, causePoison, out)
		return
	}

	// A parked batch stays pending although its budget is spent, so that no later event of its key can overtake it.
	cause := p.spent(batch, res.Class)
	if cause == "" || p.run.parks(batch) {
		out.RetryAfter = res.RetryAfter
		p.retryLater(batch, out)
		return
	}
	p.run.letters.add(batch, delivery.Dead, res.Class, cause, out)
}

// excuseMistakeInSpec takes the batch's previous failure, and the time since, out of its retry budget if the spec had parked it.
// Otherwise a single failure after the correction could leave it waiting for an operator. The state machine excuses the same time.
func (p *push) excuseMistakeInSpec(batch *trackedBatch, now time.Time) {
	if !batch.pushed.parkedBySpec || !p.cfg.ParksPoison {
		return
	}

	// A pause in the meantime is excused already.
	batch.paused = min(batch.paused+now.Sub(batch.lastFailed), now.Sub(batch.firstFailed))
	batch.pushed.excused++
}

// spent returns the reason to give up on the batch, or "" to keep retrying. Failures in earlier Runs count towards the
// budget, but the batch must also have failed in this one, which may be on another node or have a corrected spec.
func (p *push) spent(batch *trackedBatch, class delivery.Class) string {
	if !batch.pushed.failedHere {
		return ""
	}
	return Spent(p.cfg.Emitter.Retry, batch.tried(class))
}

// retryLater reports the failed attempt, and sets the time of the next one, unless that is up to an operator.
func (p *push) retryLater(batch *trackedBatch, out Outcome) {
	wasParked := p.run.stuck[batch] == stuckParked
	next := p.plan(batch, out.Class, out.RetryAfter)
	if p.run.stuck[batch] != notStuck {
		out.Head = batch.deliveries[0].Position
		out.Parked = next.Parked
		out.Fingerprint = p.cfg.FingerprintOf(&out, batch.responseTo(&out))
		batch.pushed.fingerprint = out.Fingerprint
	}
	batch.pushed.parkedBySpec = out.Parked && out.Cause.InSpec()

	// next.At is in the cluster's time, while the schedule uses the local monotonic clock, so carry over only the wait.
	batch.due = time.Now().Add(next.At.Sub(batch.lastFailed))

	cause := next.Spent
	if out.Cause.InSpec() {
		cause = causeInSpec
	}

	switch {
	case out.Parked && !wasParked:
		p.run.recordParked(batch, out, cause, func() { p.awaitRetry(batch, out) })
	case out.Parked && !batch.repeatsMistakeInSpec():
		// An operator may send it again at any moment, so it must not wait for the volume.
		p.run.recordParked(batch, out, cause, nil)
		p.awaitRetry(batch, out)
	default:
		p.awaitRetry(batch, out)
	}
}

// awaitRetry reports a failed attempt, and returns the batch to the schedule.
func (p *push) awaitRetry(batch *trackedBatch, out Outcome) {
	// The failure is committed so that the next owner can continue the count and the backoff. The retry does not wait for
	// that.
	p.run.outbox.note(batch, delivery.Failed, out)

	p.holdIfLast(batch, delivery.Attempt{Class: out.Class, Status: out.Status, Cause: out.Cause, Reason: out.Reason}, out.Parked)
	p.schedule.add(batch, time.Now())
	p.run.memory.shed(batch)
	p.run.memory.shedResponse(batch)
}

// plan returns the next attempt at the batch, which has failed and is in its lanes, and notes whether it is stuck.
func (p *push) plan(batch *trackedBatch, class delivery.Class, asked time.Duration) NextAttempt {
	next := Next(p.cfg.Emitter.Retry, batch.seed, batch.tried(class), p.run.parks(batch), asked)
	switch {
	case next.Parked:
		p.run.stuck[batch] = stuckParked
	case batch.keys != nil:
		p.run.stuck[batch] = stuckRetrying
	}
	return next
}

// withheldPause is how long a batch waits between tries when the Run is fenced but has not yet stopped.
const withheldPause = 50 * time.Millisecond
