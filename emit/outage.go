package emit

import (
	"fmt"
	"time"
)

// outage samples the end of the backlog while the breaker is open, oldest sample first.
type outage struct{ marks []mark }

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

// markOutage takes a sample. Everything before the oldest admitted compaction is resolved, so adding the
// pending count gives a lower bound for the end of the backlog.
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
