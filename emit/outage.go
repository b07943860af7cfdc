package emit

import (
	"fmt"
	"time"
)

// outage is what a Run remembers while the breaker is open: how far the deliveries reached at some moments since, oldest first.
type outage struct{ marks []mark }

type mark struct {
	at  time.Time
	tip uint64 // deliveries up to it were waiting then
}

// outageMarks is about how many marks are kept of one ttl, and so how exactly a budget ends: to a sixteenth of it.
const outageMarks = 16

// giveUpSpent ends the budgets of deliveries that wait behind an open breaker. Few of them get an attempt then, which would have to
// fail for each: what failed here is given up once its ttl is over, and all of it once the breaker was open for a ttl while it waited,
// since each probe that failed says the same of all that wait. max_attempts needs attempts.
func (r *runner) giveUpSpent(now time.Time) {
	ttl := time.Duration(r.cfg.Emitter.Retry.TTL)
	since, open := r.throttle.OpenSince()
	if !open || ttl <= 0 || !r.anyFailed || r.atMostOnce() {
		r.outage.marks = nil
		return
	}
	r.markOutage(now, ttl)
	for r.mayGiveUp() {
		cs := r.sched.takeFront(func(cs *compactionState) bool { return r.outlived(cs, since, now, ttl) })
		if cs == nil {
			return
		}
		r.startGivingUp(cs, fmt.Sprintf("retry.ttl %s used up after %d attempts, the last of it behind an open breaker", ttl, cs.attempts))
	}
}

func (r *runner) outlived(cs *compactionState, since, now time.Time, ttl time.Duration) bool {
	if r.parks(cs) || r.exceedsMemory(cs) {
		return false
	}
	own := cs.failedHere && r.cfg.Now().Sub(cs.firstFailed) >= ttl
	return own || (now.Sub(since) >= ttl && cs.last <= r.outage.tipAt(now.Add(-ttl)))
}

// markOutage notes how far the deliveries reach. Everything before the oldest work here is resolved, so the tip is at least as many
// behind it as are pending.
func (r *runner) markOutage(now time.Time, ttl time.Duration) {
	o := &r.outage
	n := len(o.marks)
	if r.cfg.Pending == nil || r.admitted.len() == 0 || (n > 0 && now.Sub(o.marks[n-1].at) < ttl/outageMarks) {
		return
	}
	tip := r.admitted.front().first - 1 + r.cfg.Pending()
	if n > 0 {
		tip = max(tip, o.marks[n-1].tip)
	}
	for len(o.marks) > 1 && now.Sub(o.marks[1].at) >= ttl {
		o.marks = o.marks[1:]
	}
	o.marks = append(o.marks, mark{at: now, tip: tip})
}

// tipAt is how far the deliveries reached at a moment, at least.
func (o *outage) tipAt(at time.Time) (tip uint64) {
	for _, m := range o.marks {
		if m.at.After(at) {
			break
		}
		tip = m.tip
	}
	return tip
}

// takeFront takes a work that may be started, and is at the front of its queue, if it is to be taken, and gives it a slot.
func (s *schedule) takeFront(take func(*compactionState) bool) *compactionState {
	for _, q := range [...]*fifo[*compactionState]{&s.again, &s.first} {
		if q.len() > 0 && take(q.front()) {
			cs := q.pop()
			s.inFlight++
			cs.retry = false
			return cs
		}
	}
	return nil
}
