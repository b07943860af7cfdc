package emit

import (
	"container/heap"
	"time"

	"penstock/delivery"
)

// causeBacklog is the cause recorded for deliveries given up because the backlog is over its limit.
const causeBacklog = "more than retention.max_unresolved is undelivered, the destination fails, and on_unresolved is dead_letter"

// backlogAhead limits the compactions given up but not yet committed, and thus the overshoot.
const backlogAhead = 64

// giveUpBacklog turns the oldest waiting deliveries into dead letters while the backlog is over its limit and
// this Run has seen the destination fail. They need no failed attempt of their own, because most get none
// during an outage. Attempts in flight are not affected.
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

// mayGiveUp reports whether another compaction may be given up without an attempt now.
func (r *runner) mayGiveUp() bool {
	return r.mayStart() && r.givingUp < backlogAhead && r.sched.inFlight < r.sched.slots
}

// startGivingUp loads the payload of cs in order to write its dead letters. cs must hold a slot.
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

// onBacklog gives up on cs once its payload is loaded.
func (r *runner) onBacklog(cs *compactionState, cause string) {
	out := cs.newOutcome(r.cfg.Now())
	if n := len(cs.history); n > 0 {
		out.Status, out.Reason = cs.history[n-1].Status, cs.history[n-1].Reason
	}
	r.giveUp(cs, delivery.Dead, delivery.ClassTransient, cause, out)
}

// takeOldest assigns a slot to roughly the oldest waiting compaction, if take accepts it. Retries come first,
// because they have waited longest.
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
