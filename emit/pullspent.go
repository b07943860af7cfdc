package emit

import (
	"errors"
	"fmt"
	"time"

	"penstock/internal/delivery"
)

const (
	// giveUpPause is the wait after an event could not be read or moved.
	giveUpPause = time.Second
	// never is the wait of a parked event in the schedule, where operators find it.
	never = 100 * 365 * 24 * time.Hour
)

func (p *pull) usedUp(m *message) bool {
	most := uint32(p.cfg.Emitter.Retry.MaxAttempts)
	if p.atMostOnce() {
		most = 1
	}
	return most > 0 && m.attempts >= most
}

// giveUp starts to take the spent events out of the queue. A pause keeps them, so that an operator can allow more attempts.
func (p *pull) giveUp(now time.Time) {
	if p.cfg.Paused {
		return
	}
	if now.Before(p.giveUpAt) {
		p.wakeBy(p.giveUpAt)
		return
	}
	for p.toGiveUp.len() > 0 && p.mayStart() && p.sched.inFlight < p.sched.slots && !p.exceedsMemory(p.toGiveUp.front().batchState) {
		m := p.toGiveUp.pop()
		if p.atMostOnce() {
			p.conclude(m, delivery.Lost, m.reason)
			continue
		}
		p.sched.inFlight++
		p.memory.reserve(m.batchState)
		p.attempts.Go(func() {
			b, err := p.deps.Queue.Load(m.first, m.position)
			if err == nil && p.cfg.Emitter.Queue.Redrive != "" {
				err = p.deps.Queue.Redrive(p.attemptCtx, &b)
			}
			_ = p.deps.Control.call(p.writeCtx, func(*runner) { p.onSpent(m, b, err) }) // otherwise the next Run does it again
		})
	}
}

// onSpent continues after the event was read and, with a redrive, moved. If the other queue is gone, the event takes the
// way of a queue without a redrive.
func (p *pull) onSpent(m *message, b Batch, err error) {
	p.sched.inFlight--
	p.memory.unreserve(m.batchState)
	to, cause := p.cfg.Emitter.Queue.Redrive, fmt.Sprintf("retry.max_attempts %d used up", p.cfg.Emitter.Retry.MaxAttempts)
	switch {
	case p.cfg.Resolved != nil && p.cfg.Resolved(m.first, m.last): // by a discard, or by a late outcome of the previous Run
		p.finish(m.batchState)
	case err != nil && !errors.Is(err, ErrNoQueue):
		p.giveUpLater(m, err)
		return
	case err == nil && to != "":
		p.conclude(m, delivery.Moved, "to the queue "+to)
	case p.parks(m.batchState):
		p.park(m)
	default:
		out := m.newOutcome(p.cfg.Now())
		if out.Reason = m.reason; err != nil {
			out.Reason = oneLine(m.reason + "; no redrive: " + err.Error())
		}
		m.id = b.ID
		p.memory.load(m.batchState, b.Deliveries)
		p.letters.add(m.batchState, delivery.Dead, delivery.ClassLease, cause, out)
	}
	p.trouble = nil
}

func (p *pull) giveUpLater(m *message, err error) {
	if p.trouble == nil && !p.stop.stopping {
		p.log.Warn("events with used-up attempts cannot leave the queue; retrying", "error", err)
	}
	p.trouble = &delivery.Attempt{At: p.cfg.Now(), Class: delivery.ClassTransient, Reason: oneLine(err.Error())}
	p.giveUpAt = time.Now().Add(giveUpPause)
	p.toGiveUp.push(m)
}

// park makes m a stuck batch, which operators can retry or discard like that of any emitter.
func (p *pull) park(m *message) {
	p.setState(m, parked)
	p.note(m, Outcome{Class: delivery.ClassTransient, Reason: m.reason, Head: m.position, Parked: true})
	p.memory.unload(m.batchState)
	now := time.Now()
	m.parked, p.stuck[m.batchState], m.due = true, true, now.Add(never)
	p.sched.add(m.batchState, now)
}

// unpark allows one more receive. Its outcome has no class, which tells the next Run the same.
func (p *pull) unpark(m *message) {
	if p.cfg.Resolved != nil && p.cfg.Resolved(m.first, m.last) {
		m.answer(ReplayResolved, "")
		p.finish(m.batchState)
		return
	}
	m.parked, m.due = false, time.Time{}
	delete(p.stuck, m.batchState)
	p.note(m, Outcome{Reason: m.reason})
	p.outbox.afterCommit(func() { m.answer(ReplayDelivered, "the queue offers it once more") })
	p.makeReady(m)
}
