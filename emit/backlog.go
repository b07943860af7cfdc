package emit

import (
	"container/heap"
	"time"

	"penstock/delivery"
)

// causeBacklog is why the oldest deliveries of an emitter end that has more undelivered than its channel allows.
const causeBacklog = "more than retention.max_unresolved is undelivered, the destination fails, and on_unresolved is dead_letter"

// backlogAhead bounds what is given up and not committed yet, and so how far below the bound it leads.
const backlogAhead = 64

// giveUpBacklog makes dead letters of the oldest deliveries that wait while Config.Overfull says so and the destination fails, as
// an attempt of this Run has shown. They need no failed attempt of their own: with the destination down most get none. What is in
// flight is left alone.
func (r *runner) giveUpBacklog(now time.Time) {
	if r.cfg.Overfull == nil || !r.anyFailed || r.atMostOnce() || r.throttle.Healthy(now) {
		return
	}
	for r.mayGiveUp() && r.cfg.Overfull() {
		cs := r.sched.takeOldest(func(cs *compactionState) bool { return !r.exceedsMemory(cs) })
		if cs == nil {
			return
		}
		r.startGivingUp(cs, causeBacklog)
	}
}

// mayGiveUp tells whether one more may be given up without an attempt now.
func (r *runner) mayGiveUp() bool {
	return r.mayStart() && r.givingUp < backlogAhead && r.sched.inFlight < r.sched.slots
}

// startGivingUp loads the payload of a work that holds a slot and is to become dead letters without another attempt.
func (r *runner) startGivingUp(cs *compactionState, cause string) {
	cs.backlog = true
	r.givingUp++
	first, deliveries := cs.first, cs.deliveries
	r.reserve(cs)
	r.attempts.Go(func() {
		d := attemptDone{cs: cs, deliveries: deliveries, cause: cause}
		if d.deliveries == nil {
			good, ok, err := r.reload(r.attemptCtx, first)
			d.deliveries, d.gone, d.err = good, !ok, err
		}
		r.results <- d
	})
}

// onBacklog gives a work up whose payload is loaded.
func (r *runner) onBacklog(cs *compactionState, cause string) {
	out := cs.newOutcome(r.cfg.Now())
	if n := len(cs.history); n > 0 {
		out.Status, out.Reason = cs.history[n-1].Status, cs.history[n-1].Reason
	}
	r.giveUp(cs, delivery.Dead, delivery.ClassTransient, cause, out)
}

// takeOldest takes about the oldest work that waits, if it is to be taken, and gives it a slot: retries first, since they have been here
// longest.
func (s *schedule) takeOldest(take func(*compactionState) bool) (cs *compactionState) {
	switch again, waiting := s.again.len(), len(s.waiting); {
	case again > 0 && take(s.again.front()):
		cs = s.again.pop()
	case again == 0 && waiting > 0 && take(s.waiting[0]):
		cs = heap.Pop(&s.waiting).(*compactionState)
	case again+waiting == 0 && s.first.len() > 0 && take(s.first.front()):
		cs = s.first.pop()
	default:
		return nil
	}
	s.inFlight++
	cs.retry = false
	return cs
}
