package emit

import (
	"time"

	"penstock/internal/delivery"
)

// push is the starter of an emitter with a sink. attempt.go has its attempts.
type push struct{ *runner }

// The queue of first attempts only needs to keep the slots busy, unless the runner is looking for newer events or joins
// batches.
func (r push) wantsMore() bool {
	return r.sched.first.len() < max(32, 2*r.sched.slots) || r.looksAhead() || r.fillsJoin()
}

// looksAhead reports whether the runner reads towards the end of the backlog, to find events that do not fail. With
// large batches that would read too much of the log in every outage.
func (r *runner) looksAhead() bool { return r.sched.searching() && r.cfg.Emitter.Batch.Events <= 1 }

// Under at-most-once, deliveries that were already announced are lost.
func (r push) enter(bs *batchState, prior Prior) {
	if r.atMostOnce() && (prior.Attempted || prior.Attempts > 0) {
		out := bs.newOutcome(r.cfg.Now())
		out.Class, out.Reason = delivery.ClassTransient, "the only attempt was announced and has no outcome"
		if !prior.Attempted {
			out.Reason = "it was attempted before the channel became at-most-once"
		}
		r.resolve(bs, delivery.Lost, out)
		return
	}
	now, free := time.Now(), r.lanes.enter(bs)
	if prior.Attempts > 0 {
		r.resume(bs, prior, now)
	}
	if free {
		r.sched.add(bs, now)
	}
	if !free || bs.due.After(now) || r.looksAhead() {
		r.memory.shed(bs)
	}
}

// resume continues the schedule of an earlier Run, including the wait that the destination asked for (R10).
func (r *runner) resume(bs *batchState, p Prior, now time.Time) {
	bs.attempts, bs.firstFailed, bs.lastFailed, bs.paused = p.Attempts, p.FirstFailed, p.LastFailed, p.Paused
	if p.LastFailed.After(r.inherited.At) {
		r.inherited = delivery.Attempt{At: p.LastFailed, Class: p.Class, Status: p.Status, Reason: p.Reason}
	}
	failed := now.Add(-max(0, r.cfg.Now().Sub(p.LastFailed))) // a clock change must not lengthen the wait
	bs.due = failed.Add(r.plan(bs, p.Class, p.RetryAfter).At.Sub(p.LastFailed))
	r.noteAnswer(bs, failed, p.Status, p.RetryAfter)
}

func (r push) start(now time.Time) {
	r.sched.promoteDue(now)
	r.giveUpBacklog(now)
	r.startAttempts(now)
	if len(r.holds) > 0 { // deferHeld may have emptied the queue, and no result would wake the loop
		r.startReads(now)
	}
}

func (r push) forget(bs *batchState) {
	if bs.backlog {
		bs.backlog = false
		r.givingUp--
	}
	r.setLimited(bs, false)
}

func (r push) deferred() int { return len(r.sched.waiting) + r.sched.again.len() }

func (r push) describe(s *Status, now time.Time) {
	t, clusterNow := r.deps.Target.Status(), r.cfg.Now()
	inCluster := func(local time.Time) time.Time {
		if local.IsZero() {
			return local
		}
		return clusterNow.Add(local.Sub(now))
	}
	s.LastSuccess, s.FailingSince, s.Down = inCluster(t.LastOK), inCluster(t.FailingSince), t.Open && now.Sub(t.OpenSince) >= downAfter
	s.InFlight, s.Retrying, s.Limited, s.Pace = r.sched.inFlight, r.deferred(), r.limited, t.Pace
	if f := t.LastFailure; !f.At.IsZero() {
		f.At, f.Reason = inCluster(f.At), oneLine(f.Reason)
		s.LastFailure = &f
	} else if !r.inherited.At.IsZero() {
		s.LastFailure = new(r.inherited)
	}
	if next := r.nextAttempt(t.ProbeAt); next.After(now) {
		s.NextAttempt = inCluster(next)
	}
}

func (push) mustRead() bool { return false }
