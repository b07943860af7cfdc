package emit

import (
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// attemptDone is the report of a goroutine that has loaded a batch, and then sent it unless cause is set.
type attemptDone struct {
	bs         *batchState
	deliveries []Delivery
	join       *join        // nil for a single batch
	payloads   [][]Delivery // instead of deliveries, of the members of a join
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
	r.wakeAt = time.Time{}
	r.startRequested(now)
	r.giveUpSpent(now)
	for r.mayStart() && r.sched.ready() {
		bs := r.admitNext(now)
		if bs == nil {
			return
		}
		if j := r.joinTo(bs); j != nil {
			r.launchJoin(j)
			continue
		}
		if r.atMostOnce() && !bs.announced {
			// Keep the slot during the commit, so that an announced attempt can be sent immediately.
			r.outbox.note(bs, delivery.Attempted, bs.newOutcome(r.cfg.Now()))
			continue
		}
		r.launch(bs, "")
	}
}

// admitNext takes the next batch that the throttle admits. If there is none, it returns nil and sets
// wakeAt. It tries both queues, because the throttle may stop only one of them.
func (r *runner) admitNext(now time.Time) *batchState {
	r.deferHeld(now)
	turn := r.sched.next()
	for _, retry := range [...]bool{turn, !turn} {
		if !r.sched.offers(retry) || r.exceedsMemory(r.sched.front(retry)) {
			continue
		}
		permit, again := r.deps.Target.Admit(now, r.request(r.sched.front(retry), retry))
		if permit.Granted() {
			bs := r.sched.pick(retry)
			bs.permit = permit
			return bs
		}
		if again.IsZero() {
			again = now.Add(throttlePoll) // a replay may have the slot, and its end will not wake the loop
		}
		if r.wakeAt.IsZero() || again.Before(r.wakeAt) {
			r.wakeAt = again
		}
	}
	return nil
}

func (r *runner) request(bs *batchState, retry bool) target.Request {
	q := target.Request{Kind: target.First, Key: bs.key, Limited: bs.limited}
	if retry {
		q.Kind = target.Retry
	} else if r.atMostOnce() {
		q.Kind = target.Only
	}
	return q
}

// launch loads the payload of bs in a new goroutine, and sends it unless there is a cause to give up. bs must hold
// a slot, and a permit to be sent. The goroutine reads only the fields of bs that cannot change until it reports.
func (r *runner) launch(bs *batchState, cause string) {
	deliveries, prior := bs.deliveries, Prior{Attempts: bs.attempts}
	r.memory.reserve(bs)
	r.attempts.Go(func() {
		d := attemptDone{bs: bs, deliveries: deliveries, cause: cause}
		if d.deliveries == nil {
			d.deliveries, d.gone, d.err = r.reader.reload(r.attemptCtx, bs.first)
		}
		if d.err == nil && !d.gone && cause == "" {
			d.sent = bs.permit.Send(r.attemptCtx, &Batch{ID: bs.id, First: bs.first, Last: bs.last, Deliveries: d.deliveries, Prior: prior})
		}
		r.results <- d
	})
}

// onAttempt frees the slot and acts on the result. The permit ends here and not in the goroutine, so that no
// attempt can take the slot before a rate-limited key is held.
func (r *runner) onAttempt(d attemptDone) {
	bs, now := d.bs, time.Now()
	r.memory.unreserve(bs)
	if d.cause == "" {
		if bs.permit.End(now, d.sent); bs.operator != nil {
			r.onRequested(&d)
		}
	}
	if d.sent.Fate == target.Answered {
		r.sched.learn(bs, !d.sent.OK && !target.Rejected(d.sent.Class))
	}
	r.sched.release(bs)
	if d.sent.OK || d.sent.Failures != nil {
		r.joinLimit = min(2*r.joinLimit, max(1, r.cfg.Emitter.Batch.Events))
	}
	if d.sent.OK && bs.attempts > 0 {
		r.hurryRest(now)
	}
	switch {
	case d.join != nil:
		r.onJoin(d.join, &d, now)
	case d.gone:
		r.finish(bs)
	case d.err != nil || d.sent.Fate == target.NotMade:
		bs.due = now.Add(time.Second)
		r.putBack(bs, now)
	case d.cause != "":
		r.memory.load(bs, d.deliveries)
		r.onBacklog(bs, d.cause)
	case d.sent.Fate == target.Withheld:
		if r.deps.Lease.Valid() { // the epoch has ended, so nothing else keeps the loop from spinning
			bs.due = now.Add(leasePoll)
		}
		r.putBack(bs, now)
	default:
		r.memory.load(bs, d.deliveries)
		r.onSent(bs, &d.sent, now)
	}
}

// putBack returns bs to the schedule, because it was neither sent nor given up.
func (r *runner) putBack(bs *batchState, now time.Time) {
	if bs.backlog {
		bs.backlog = false
		r.givingUp--
	}
	r.sched.add(bs, now)
}

// onSent acts on an attempt that may have reached the destination.
func (r *runner) onSent(bs *batchState, sent *target.Sent, now time.Time) {
	switch cutOff := sent.Fate == target.CutOff; {
	case sent.OK:
		r.onDelivered(bs)
	case cutOff && !r.atMostOnce():
		// This does not count as an attempt. The delivery stays pending for the next Run.
		r.sched.add(bs, now)
	case sent.Failures != nil:
		r.divide(bs, sent.Result)
	case cutOff:
		r.onFailed(bs, Result{Class: delivery.ClassTransient, Reason: "cut off at shutdown; the destination may have it"})
	default:
		r.onFailed(bs, sent.Result)
	}
}

func (r *runner) onDelivered(bs *batchState) {
	bs.attempts++
	bs.unreported++
	r.failures.succeeded()
	out := bs.newOutcome(r.cfg.Now())
	r.resolve(bs, delivery.Delivered, out)
	r.leaveLanes(bs)
}

const causePoison = "the event cannot be encoded for this destination"

func (r *runner) onFailed(bs *batchState, res Result) {
	res.Reason = oneLine(res.Reason)
	r.failures.failed(&res)

	bs.attempts++
	bs.unreported++
	bs.failedHere, r.anyFailed = true, true
	out := bs.newOutcome(r.cfg.Now())
	out.Class, out.Status, out.Reason = res.Class, res.Status, res.Reason
	bs.lastFailed = out.At
	if bs.firstFailed.IsZero() {
		bs.firstFailed = out.At
	}
	r.memory.remember(bs, out, res.Body)
	r.noteAnswer(bs, time.Now(), res.Status, res.RetryAfter)

	if r.atMostOnce() {
		r.resolve(bs, delivery.Lost, out)
		return
	}
	if r.cfg.Resolved != nil && r.cfg.Resolved(bs.first, bs.last) { // by a discard, or by a late outcome of the previous Run
		bs.answer(ReplayResolved, "")
		r.finish(bs)
		return
	}
	if res.Class == delivery.ClassPoison {
		r.letters.add(bs, delivery.Poison, res.Class, causePoison, out)
		return
	}
	cause := r.spent(bs, res.Class)
	if cause == "" || r.parks(bs) {
		out.RetryAfter = res.RetryAfter
		r.retryLater(bs, out)
		return
	}
	r.letters.add(bs, delivery.Dead, res.Class, cause, out)
}

// spent returns the reason to give up on bs, or "" to keep retrying. It requires a failure in this Run:
// failures under earlier owners are not enough.
func (r *runner) spent(bs *batchState, class delivery.Class) string {
	if !bs.failedHere {
		return ""
	}
	return Spent(r.cfg.Emitter.Retry, bs.tried(class))
}

// parks reports whether bs blocks its lanes instead of becoming a dead letter. Poison is never parked,
// because waiting cannot help it.
func (r *runner) parks(bs *batchState) bool {
	return bs.keys != nil && r.cfg.OnKeyFailure == "park"
}

// retryLater reports the failed attempt, and sets the time of the next one.
func (r *runner) retryLater(bs *batchState, out Outcome) {
	next := r.plan(bs, out.Class, out.RetryAfter)
	if r.stuck[bs] {
		out.Head, out.Parked = bs.deliveries[0].Position, next.Parked
	}
	r.outbox.note(bs, delivery.Failed, out)
	now := time.Now()
	bs.due = now.Add(next.At.Sub(bs.lastFailed))
	r.sched.add(bs, now)
	r.memory.shed(bs)
}
