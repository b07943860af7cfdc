package emit

import (
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// attemptDone is the report of a goroutine that has loaded a batch, and then sent it unless cause is set.
type attemptDone struct {
	cs         *batchState
	deliveries []Delivery
	sent       target.Sent
	err        error  // the payload could not be reloaded
	gone       bool   // the batch is no longer pending
	cause      string // if set, the reason to give up without an attempt
}

// throttlePoll is the polling interval when it is unknown when the throttle will admit an attempt.
const throttlePoll = 50 * time.Millisecond

func (r *runner) atMostOnce() bool { return r.cfg.Semantics == spec.AtMostOnce }

// mayStart reports whether the runner may start new attempts.
func (r *runner) mayStart() bool {
	return !r.leaseLost && !r.stop.stopping && !r.letters.blocks()
}

// startAttempts fills the free slots.
func (r *runner) startAttempts(now time.Time) {
	r.throttleAt = time.Time{}
	r.sched.newestFirst = now.Before(r.newestUntil)
	r.startRequested(now)
	r.giveUpSpent(now)
	for r.mayStart() && r.sched.ready() {
		cs := r.admitNext(now)
		if cs == nil {
			return
		}
		if r.atMostOnce() && !cs.announced {
			// Keep the slot during the commit, so that an announced attempt can be sent immediately.
			r.outbox.note(cs, delivery.Attempted, cs.newOutcome(r.cfg.Now()))
			continue
		}
		r.launch(cs, "")
	}
}

// admitNext takes the next batch that the throttle admits. If there is none, it returns nil and sets
// throttleAt. While the breaker is open it tries both queues, because each has its own probe.
func (r *runner) admitNext(now time.Time) *batchState {
	r.deferHeld(now)
	queues := [...]bool{r.sched.next(), false}
	if r.deps.Target.Status().Open {
		queues = [...]bool{false, true}
	}
	for i, retry := range queues {
		if !r.sched.waits(retry) || (i == 1 && queues[0] == retry) || r.exceedsMemory(r.sched.front(retry)) {
			continue
		}
		permit, again := r.deps.Target.Admit(now, r.request(r.sched.front(retry), retry))
		if permit.Granted() {
			cs := r.sched.pick(retry)
			cs.permit = permit
			return cs
		}
		if again.IsZero() && r.sched.inFlight == 0 {
			again = now.Add(throttlePoll) // a replay has the slot, and its end will not wake the loop
		}
		if !again.IsZero() && (r.throttleAt.IsZero() || again.Before(r.throttleAt)) {
			r.throttleAt = again
		}
		if !r.deps.Target.Status().Open {
			return nil
		}
	}
	return nil
}

func (r *runner) request(cs *batchState, retry bool) target.Request {
	q := target.Request{Kind: target.First, Key: cs.key, Limited: cs.limited}
	if retry {
		q.Kind = target.Retry
	} else if r.atMostOnce() {
		q.Kind = target.Only
	}
	return q
}

// launch loads the payload of cs in a new goroutine, and sends it unless there is a cause to give up. cs must hold
// a slot, and a permit to be sent. The goroutine reads only the fields of cs that cannot change until it reports.
func (r *runner) launch(cs *batchState, cause string) {
	deliveries := cs.deliveries
	r.memory.reserve(cs)
	r.attempts.Go(func() {
		d := attemptDone{cs: cs, deliveries: deliveries, cause: cause}
		if d.deliveries == nil {
			d.deliveries, d.gone, d.err = r.reader.reload(r.attemptCtx, cs.first)
		}
		if d.err == nil && !d.gone && cause == "" {
			d.sent = cs.permit.Send(r.attemptCtx, &Batch{ID: cs.id, First: cs.first, Last: cs.last, Deliveries: d.deliveries})
		}
		r.results <- d
	})
}

// onAttempt frees the slot and acts on the result. The permit ends here and not in the goroutine, so that no
// attempt can take the slot before a rate-limited key is held.
func (r *runner) onAttempt(d attemptDone) {
	cs, now := d.cs, time.Now()
	r.memory.unreserve(cs)
	if d.cause == "" {
		if refusing := cs.permit.End(now, d.sent); cs.operator != nil {
			r.onRequested(&d)
		} else if refusing {
			r.newestUntil = now.Add(newestFirstFor)
		}
	}
	r.sched.release(cs)
	switch {
	case d.gone:
		r.finish(cs)
	case d.err != nil || d.sent.Fate == target.NotMade:
		cs.due = now.Add(time.Second)
		r.putBack(cs, now)
	case d.cause != "":
		r.memory.load(cs, d.deliveries)
		r.onBacklog(cs, d.cause)
	case d.sent.Fate == target.Withheld:
		r.putBack(cs, now)
	default:
		r.memory.load(cs, d.deliveries)
		r.onSent(cs, &d.sent, now)
	}
}

// putBack returns cs to the schedule, because it was neither sent nor given up.
func (r *runner) putBack(cs *batchState, now time.Time) {
	if cs.backlog {
		cs.backlog = false
		r.givingUp--
	}
	r.sched.add(cs, now)
}

// onSent acts on an attempt that may have reached the destination.
func (r *runner) onSent(cs *batchState, sent *target.Sent, now time.Time) {
	switch cutOff := sent.Fate == target.CutOff; {
	case sent.OK:
		r.onDelivered(cs)
	case cutOff && !r.atMostOnce():
		// This does not count as an attempt. The delivery stays pending for the next Run.
		r.sched.add(cs, now)
	case sent.Failures != nil:
		r.divide(cs, sent.Result)
	case cutOff:
		r.onFailed(cs, Result{Class: delivery.ClassTransient, Reason: "cut off at shutdown; the destination may have it"})
	default:
		r.onFailed(cs, sent.Result)
	}
}

func (r *runner) onDelivered(cs *batchState) {
	cs.attempts++
	cs.unreported++
	r.logState(false, "")
	out := cs.newOutcome(r.cfg.Now())
	r.resolve(cs, delivery.Delivered, out)
	r.leaveLanes(cs)
}

const causePoison = "the event cannot be encoded for this destination"

func (r *runner) onFailed(cs *batchState, res Result) {
	res.Reason = oneLine(res.Reason)
	r.logState(true, res.Reason)

	cs.attempts++
	cs.unreported++
	cs.failedHere, r.anyFailed = true, true
	out := cs.newOutcome(r.cfg.Now())
	out.Class, out.Status, out.Reason = res.Class, res.Status, res.Reason
	cs.lastFailed = out.At
	if cs.firstFailed.IsZero() {
		cs.firstFailed = out.At
	}
	r.memory.remember(cs, out, res.Body)
	r.noteAnswer(cs, time.Now(), res.Status, res.RetryAfter)
	if cs.limited && cs.attempts > 1 {
		r.sched.yield()
	}

	if r.atMostOnce() {
		r.resolve(cs, delivery.Lost, out)
		return
	}
	if res.Class == delivery.ClassPoison {
		r.letters.add(cs, delivery.Poison, res.Class, causePoison, out)
		return
	}
	cause := r.spent(cs, res.Class)
	if cause == "" || r.parks(cs) {
		out.RetryAfter = res.RetryAfter
		r.retryLater(cs, out)
		return
	}
	r.letters.add(cs, delivery.Dead, res.Class, cause, out)
}

// spent returns the reason to give up on cs, or "" to keep retrying. It requires a failure in this Run:
// failures under earlier owners are not enough.
func (r *runner) spent(cs *batchState, class delivery.Class) string {
	if !cs.failedHere {
		return ""
	}
	return Spent(r.cfg.Emitter.Retry, cs.tried(class))
}

// parks reports whether cs blocks its lanes instead of becoming a dead letter. Poison is never parked,
// because waiting cannot help it.
func (r *runner) parks(cs *batchState) bool {
	return cs.keys != nil && r.cfg.OnKeyFailure == "park"
}

// retryLater reports the failed attempt, and sets the time of the next one.
func (r *runner) retryLater(cs *batchState, out Outcome) {
	next := r.plan(cs, out.Class, out.RetryAfter)
	if r.stuck[cs] {
		out.Head, out.Parked = cs.deliveries[0].Position, next.Parked
	}
	r.outbox.note(cs, delivery.Failed, out)
	now := time.Now()
	cs.due = now.Add(next.At.Sub(cs.lastFailed))
	r.sched.add(cs, now)
	r.memory.shed(cs)
}

// logState logs when the destination starts failing and when it recovers, each at most once a minute.
func (r *runner) logState(failing bool, reason string) {
	if failing == r.failing || (failing && time.Since(r.loggedAt) < time.Minute) {
		return
	}
	r.failing = failing
	r.loggedAt = time.Now()
	if failing {
		r.log.Warn("destination is failing", "reason", reason)
		return
	}
	r.log.Info("destination recovered")
}
