package emit

import (
	"fmt"
	"time"

	"penstock/internal/delivery"
)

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
func (p *push) giveUpBacklog(now time.Time) {
	if p.cfg.Overfull == nil || !p.anyFailed || p.cfg.atMostOnce() || now.Before(p.backlogAt) {
		return
	}
	healthy := p.run.deps.Target.Status().Healthy(now)
	if healthy && len(p.schedule.notDue) == 0 {
		return
	}
	for p.mayGiveUp() && p.cfg.Overfull() {
		bs := p.schedule.takeOldest(func(bs *trackedBatch) bool {
			return !p.run.exceedsMemory(bs) && (!healthy || bs.attempts >= keepsFailing)
		})
		if bs == nil {
			return
		}
		p.startGivingUp(bs, causeBacklog)
	}
}

// backlogPause is how long no backlog is given up after the volume has refused its dead letters.
const backlogPause = 5 * time.Second

// writeFailed returns unwritten backlog letters to the schedule, and returns the other letters. Those deliveries
// still have retries. Holding the emitter for them would keep it from noticing that its destination is back.
func (p *push) writeFailed(letters []unwrittenLetter) (others []unwrittenLetter) {
	now := time.Now()
	p.backlogAt = now.Add(backlogPause)
	for _, l := range letters {
		if l.cause != causeBacklog {
			others = append(others, l)
			continue
		}
		p.run.memory.shed(l.bs)
		p.putBack(l.bs, now)
	}
	return others
}

// mayGiveUp reports whether another batch may be given up without an attempt now.
func (p *push) mayGiveUp() bool {
	return p.run.mayStart() && p.givingUp < backlogAhead && p.run.slots.anyFree()
}

// startGivingUp loads the payload of bs in order to write its dead letters. A slot must be free.
func (p *push) startGivingUp(bs *trackedBatch, cause string) {
	p.run.slots.take(bs, phaseGivingUp)
	p.givingUp++
	p.launch(bs, cause)
}

// onBacklog gives up on bs once its payload is loaded.
func (p *push) onBacklog(bs *trackedBatch, cause string) {
	out := bs.newOutcome(p.cfg.Now())
	if n := len(bs.history); n > 0 {
		out.Status = bs.history[n-1].Status
		out.Reason = bs.history[n-1].Reason
	}
	p.run.letters.add(bs, delivery.Dead, delivery.ClassTransient, cause, out)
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
func (p *push) giveUpSpent(now time.Time) {
	ttl := time.Duration(p.cfg.Emitter.Retry.TTL)
	status := p.run.deps.Target.Status()
	if !status.Open || ttl <= 0 || !p.anyFailed || p.cfg.atMostOnce() {
		p.outage.marks = nil
		return
	}
	p.markOutage(now, ttl)
	outlived := func(bs *trackedBatch) bool { return p.outlived(bs, status.OpenSince, now, ttl) }
	if !now.Before(p.outage.sortAt) { // retries do not wait in the order of their age
		p.outage.sortAt = now.Add(max(visitEvery(p.schedule.retries.len()), ttl/(outageMarks*outageMarks)))
		p.schedule.retries.moveToFront(outlived)
	}
	for p.mayGiveUp() {
		bs := p.schedule.takeFront(outlived)
		if bs == nil {
			return
		}
		p.startGivingUp(bs, fmt.Sprintf("retry.ttl %s used up after %d attempts, while the circuit breaker was open", ttl, bs.attempts))
	}
}

func (p *push) outlived(bs *trackedBatch, since, now time.Time, ttl time.Duration) bool {
	if p.run.parks(bs) || p.run.exceedsMemory(bs) {
		return false
	}
	own := bs.pushed.failedHere && p.cfg.Now().Sub(bs.firstFailed)-bs.paused >= ttl
	return own || (now.Sub(since) >= ttl && bs.last <= p.outage.tipAt(now.Add(-ttl)))
}

// markOutage takes a sample. Everything before the oldest admitted batch is resolved, so adding the
// pending count gives a lower bound for the end of the backlog.
func (p *push) markOutage(now time.Time, ttl time.Duration) {
	o := &p.outage
	n := len(o.marks)
	if p.cfg.Pending == nil || p.run.admitted.len() == 0 || (n > 0 && now.Sub(o.marks[n-1].at) < ttl/outageMarks) {
		return
	}
	tip := p.run.oldest(p.run.reader.after) - 1 + p.cfg.Pending()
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
