package emit

import (
	"errors"
	"slices"
	"time"

	"penstock/internal/chaos"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

type attemptDone struct {
	cs         *batchState
	deliveries []Delivery
	res        Result
	took       time.Duration
	err        error // the payload could not be reloaded, or this node lacked a resource
	gone       bool  // the batch is no longer pending
	notMade    bool  // no lease, or cancelled before sending
	made       bool
	cutOff     bool
	cause      string // if set, the reason to give up without an attempt
}

func (r *runner) atMostOnce() bool { return r.cfg.Semantics == spec.AtMostOnce }

// mayStart reports whether the runner may start new attempts.
func (r *runner) mayStart() bool {
	return !r.held && !r.leaseLost && !r.stop.stopping && !r.lettersFull()
}

// startAttempts fills the free slots.
func (r *runner) startAttempts(now time.Time) {
	r.throttleAt = time.Time{}
	r.sched.newestFirst = now.Before(r.newestUntil)
	r.startRequested()
	r.giveUpSpent(now)
	for r.mayStart() && r.sched.ready() {
		cs := r.admitNext(now)
		if cs == nil {
			return
		}
		if r.atMostOnce() && !cs.announced {
			// Keep the slot during the commit, so that an announced attempt can be sent immediately.
			out := cs.newOutcome(r.cfg.Now())
			r.report(cs, delivery.Attempted, []Outcome{out})
			continue
		}
		r.launch(cs)
	}
}

// admitNext takes the next batch that the throttle admits. If there is none, it returns nil and sets
// throttleAt. While the breaker is open it tries both queues, because each has its own probe.
func (r *runner) admitNext(now time.Time) *batchState {
	r.deferHeld(now)
	kinds := [...]bool{r.sched.next(), false}
	if r.throttle.Open() {
		kinds = [...]bool{false, true}
	}
	for i, retry := range kinds {
		if !r.sched.waits(retry) || (i == 1 && kinds[0] == retry) || r.exceedsMemory(r.sched.front(retry)) {
			continue
		}
		ok, again := r.throttle.enter(now, retry)
		if ok {
			return r.sched.pick(retry)
		}
		if again.IsZero() && r.sched.inFlight == 0 {
			again = now.Add(throttlePoll) // a replay has the slot, and its end will not wake the loop
		}
		if !again.IsZero() && (r.throttleAt.IsZero() || again.Before(r.throttleAt)) {
			r.throttleAt = again
		}
		if !r.throttle.Open() {
			return nil
		}
	}
	return nil
}

// launch makes one attempt in a new goroutine. cs must hold a slot.
func (r *runner) launch(cs *batchState) {
	id, first, last, deliveries := cs.id, cs.first, cs.last, cs.deliveries
	r.reserve(cs)
	r.attempts.Go(func() {
		d := attemptDone{cs: cs, deliveries: deliveries}
		if d.deliveries == nil {
			good, ok, err := r.reload(r.attemptCtx, first)
			d.deliveries, d.gone, d.err = good, !ok, err
		}
		switch {
		case d.err != nil || d.gone:
		case r.attemptCtx.Err() != nil || !r.deps.Lease.Valid():
			d.notMade = true
		default:
			c := Batch{ID: id, First: first, Last: last, Deliveries: d.deliveries}
			began := time.Now()
			chaos.Point("emit.before_send")
			d.res, d.made = r.deps.Sink.Deliver(r.attemptCtx, &c), true
			if d.res.NotMade {
				d.made, d.err = false, errors.New(d.res.Reason)
			}
			chaos.Point("emit.after_send")
			d.took = time.Since(began)
			d.cutOff = !d.res.OK && r.attemptCtx.Err() != nil
		}
		r.results <- d
	})
}

func (r *runner) onAttempt(d attemptDone) {
	cs := d.cs
	now := time.Now()
	r.reloading, cs.reserved = r.reloading-cs.reserved, 0
	switch {
	case cs.operator != nil:
		r.onRequested(now, d)
	case d.cause == "":
		if refusing := r.throttle.leave(now, d.res, d.made && !d.cutOff, cs.request()); refusing {
			r.newestUntil = now.Add(newestFirstFor)
		}
	}
	r.sched.release(cs)
	if d.gone {
		r.finish(cs)
		return
	}
	if d.err != nil || d.notMade {
		if d.err != nil {
			cs.due = now.Add(time.Second)
		}
		if cs.backlog {
			cs.backlog = false
			r.givingUp--
		}
		r.sched.add(cs, now)
		return
	}
	if cs.deliveries == nil {
		cs.deliveries, cs.bytes = d.deliveries, weight(d.deliveries)
		r.loaded += cs.bytes
	}
	switch {
	case d.cause != "":
		r.onBacklog(cs, d.cause)
	case d.res.OK:
		r.meter.attempt("delivered", d.took)
		r.onDelivered(cs)
	case d.cutOff && !r.atMostOnce():
		// This does not count as an attempt. The delivery stays pending for the next Run.
		r.meter.attempt("cut_off", d.took)
		r.sched.add(cs, now)
	case d.res.Failures != nil:
		r.divide(cs, d)
	default:
		if d.cutOff {
			d.res = Result{Class: delivery.ClassTransient, Reason: "cut off at shutdown; the destination may have it"}
		}
		r.onFailed(cs, d)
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

func (r *runner) onFailed(cs *batchState, d attemptDone) {
	res := d.res
	if res.Class == delivery.ClassNone || res.Class > delivery.ClassPoison {
		res.Class = delivery.ClassTransient
	}
	res.Reason = oneLine(res.Reason)
	r.meter.attempt(res.Class.String(), d.took)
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
	r.remember(cs, out, res.Body)
	r.noteAnswer(cs, time.Now(), res.Status, res.RetryAfter)
	if cs.limited && cs.attempts > 1 {
		r.sched.yield()
	}

	if r.atMostOnce() {
		r.resolve(cs, delivery.Lost, out)
		return
	}
	if res.Class == delivery.ClassPoison {
		r.giveUp(cs, delivery.Poison, res.Class, causePoison, out)
		return
	}
	cause := r.spent(cs, res.Class)
	if cause == "" || r.parks(cs) {
		out.RetryAfter = res.RetryAfter
		r.retryLater(cs, out)
		return
	}
	r.giveUp(cs, delivery.Dead, res.Class, cause, out)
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
	r.report(cs, delivery.Failed, []Outcome{out})
	now := time.Now()
	cs.due = now.Add(next.At.Sub(cs.lastFailed))
	r.sched.add(cs, now)
	r.shed(cs)
}

// remember adds an attempt to the history kept for a dead letter. When memory is short, only the latest
// attempt is kept, without the response body.
func (r *runner) remember(cs *batchState, out Outcome, body []byte) {
	a := delivery.Attempt{At: out.At, Class: out.Class, Status: out.Status, Reason: out.Reason, Body: body}
	if r.remembered > r.cfg.MemoryBytes/2 {
		r.forget(cs)
		a.Body = nil
	}
	if len(cs.history) == historyKept {
		r.remembered -= attemptBytes(cs.history[0])
		cs.history = slices.Delete(cs.history, 0, 1)
	}
	r.remembered += attemptBytes(a)
	cs.history = append(cs.history, a)
}

func (r *runner) forget(cs *batchState) {
	for i := range cs.history {
		r.remembered -= attemptBytes(cs.history[i])
	}
	cs.history = nil
}

func attemptBytes(a delivery.Attempt) int { return 96 + len(a.Reason) + len(a.Body) }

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
