package emit

import (
	"container/heap"
	"fmt"
	"time"

	"penstock/internal/delivery"
)

// onWritten queues the outcomes of dead letters that are on disk (I8).
func (r *runner) onWritten(err error) {
	letters, wasHeld := r.letters.take(), r.letters.held
	if err != nil {
		r.letters.failed(r.takeBackBacklog(letters), err)
	} else {
		r.letters.succeeded()
		for _, l := range letters {
			r.resolve(l.bs, l.kind, l.outcome)
		}
	}
	if r.letters.held != wasHeld {
		r.lagAt = time.Time{} // refresh the gauge now
	}
}

// causeBacklog is the cause recorded for deliveries given up because the backlog is over its limit.
const causeBacklog = "the backlog exceeds retention.max_unresolved or fills the log, the destination fails, and on_unresolved is dead_letter"

// keepsFailing is the number of failed attempts after which a batch is unlikely to succeed soon.
const keepsFailing = 4

// backlogAhead limits the batches given up but not yet committed, and thus the overshoot.
const backlogAhead = 64

// giveUpBacklog turns the oldest waiting deliveries into dead letters while the backlog is over its limit and
// this Run has seen the destination fail. They need no failed attempt of their own, because most get none
// during an outage. While the destination works, it gives up only deliveries that keep failing, so that they do
// not get the channel's producers refused. Attempts in flight are not affected.
func (r *runner) giveUpBacklog(now time.Time) {
	if r.cfg.Overfull == nil || !r.anyFailed || r.atMostOnce() || now.Before(r.backlogAt) {
		return
	}
	healthy := r.deps.Target.Status().Healthy(now)
	if healthy && len(r.sched.waiting) == 0 {
		return
	}
	for r.mayGiveUp() && r.cfg.Overfull() {
		bs := r.sched.takeOldest(func(bs *batchState) bool { return !r.exceedsMemory(bs) && (!healthy || bs.attempts >= keepsFailing) })
		if bs == nil {
			return
		}
		r.startGivingUp(bs, causeBacklog)
	}
}

// backlogPause is how long no backlog is given up after the volume has refused its dead letters.
const backlogPause = 5 * time.Second

// takeBackBacklog returns unwritten backlog letters to the schedule, and returns the other letters. Those deliveries
// still have retries. Holding the emitter for them would keep it from noticing that its destination is back.
func (r *runner) takeBackBacklog(letters []unwrittenLetter) (others []unwrittenLetter) {
	now := time.Now()
	r.backlogAt = now.Add(backlogPause)
	for _, l := range letters {
		if l.cause != causeBacklog {
			others = append(others, l)
			continue
		}
		r.memory.shed(l.bs)
		r.putBack(l.bs, now)
	}
	return others
}

// mayGiveUp reports whether another batch may be given up without an attempt now.
func (r *runner) mayGiveUp() bool {
	return r.mayStart() && r.givingUp < backlogAhead && r.sched.inFlight < r.sched.slots
}

// startGivingUp loads the payload of bs in order to write its dead letters. bs must hold a slot.
func (r *runner) startGivingUp(bs *batchState, cause string) {
	bs.backlog = true
	r.givingUp++
	r.launch(bs, cause)
}

// onBacklog gives up on bs once its payload is loaded.
func (r *runner) onBacklog(bs *batchState, cause string) {
	out := bs.newOutcome(r.cfg.Now())
	if n := len(bs.history); n > 0 {
		out.Status, out.Reason = bs.history[n-1].Status, bs.history[n-1].Reason
	}
	r.letters.add(bs, delivery.Dead, delivery.ClassTransient, cause, out)
}

// takeOldest assigns a slot to roughly the oldest waiting batch, if take accepts it. Retries come first,
// because they have waited longest.
func (s *schedule) takeOldest(take func(*batchState) bool) (bs *batchState) {
	switch again, waiting := s.again.len(), len(s.waiting); {
	case again > 0 && take(s.again.front()):
		bs = s.again.pop()
	case again == 0 && waiting > 0 && take(s.waiting[0]):
		bs = heap.Pop(&s.waiting).(*batchState)
	case again+waiting == 0 && s.first.len() > 0 && take(s.first.front()):
		bs = s.first.pop()
	default:
		return nil
	}
	s.inFlight++
	bs.retry = false
	return bs
}

// outage samples the end of the backlog while the breaker is open, oldest sample first.
type outage struct {
	marks  []mark
	sortAt time.Time // when to look for expired retries again
}

type mark struct {
	at  time.Time
	tip uint64 // deliveries up to this sequence number were waiting at that time
}

// outageMarks is the number of samples per TTL. Expiry is therefore accurate to 1/16 of the TTL.
const outageMarks = 16

// giveUpSpent enforces the TTL while the breaker is open, when most deliveries get no attempts. A delivery
// expires one TTL after its first failure, provided that it has failed in this Run. It also expires after
// waiting behind the open breaker for a whole TTL, because the failed probes stand in for its own attempts.
// max_attempts counts only real attempts.
func (r *runner) giveUpSpent(now time.Time) {
	ttl := time.Duration(r.cfg.Emitter.Retry.TTL)
	status := r.deps.Target.Status()
	if !status.Open || ttl <= 0 || !r.anyFailed || r.atMostOnce() {
		r.outage.marks = nil
		return
	}
	r.markOutage(now, ttl)
	outlived := func(bs *batchState) bool { return r.outlived(bs, status.OpenSince, now, ttl) }
	if !now.Before(r.outage.sortAt) { // retries do not wait in the order of their age
		r.outage.sortAt = now.Add(max(visitEvery(r.sched.again.len()), ttl/(outageMarks*outageMarks)))
		r.sched.again.moveToFront(outlived)
	}
	for r.mayGiveUp() {
		bs := r.sched.takeFront(outlived)
		if bs == nil {
			return
		}
		r.startGivingUp(bs, fmt.Sprintf("retry.ttl %s used up after %d attempts, while the circuit breaker was open", ttl, bs.attempts))
	}
}

func (r *runner) outlived(bs *batchState, since, now time.Time, ttl time.Duration) bool {
	if r.parks(bs) || r.exceedsMemory(bs) {
		return false
	}
	own := bs.failedHere && r.cfg.Now().Sub(bs.firstFailed)-bs.paused >= ttl
	return own || (now.Sub(since) >= ttl && bs.last <= r.outage.tipAt(now.Add(-ttl)))
}

// markOutage takes a sample. Everything before the oldest admitted batch is resolved, so adding the
// pending count gives a lower bound for the end of the backlog.
func (r *runner) markOutage(now time.Time, ttl time.Duration) {
	o := &r.outage
	n := len(o.marks)
	if r.cfg.Pending == nil || r.admitted.len() == 0 || (n > 0 && now.Sub(o.marks[n-1].at) < ttl/outageMarks) {
		return
	}
	tip := r.oldest(r.reader.after) - 1 + r.cfg.Pending()
	if n > 0 {
		tip = max(tip, o.marks[n-1].tip)
	}
	for len(o.marks) > 1 && now.Sub(o.marks[1].at) >= ttl {
		o.marks = o.marks[1:]
	}
	o.marks = append(o.marks, mark{at: now, tip: tip})
}

// tipAt returns a lower bound for the end of the backlog at the given time.
func (o *outage) tipAt(at time.Time) (tip uint64) {
	for _, m := range o.marks {
		if m.at.After(at) {
			break
		}
		tip = m.tip
	}
	return tip
}

// takeFront assigns a slot to the head of either ready queue, if take accepts it.
func (s *schedule) takeFront(take func(*batchState) bool) *batchState {
	for _, q := range [...]*fifo[*batchState]{&s.again, &s.first} {
		if q.len() > 0 && take(q.front()) {
			bs := q.pop()
			s.inFlight++
			bs.retry = false
			return bs
		}
	}
	return nil
}
