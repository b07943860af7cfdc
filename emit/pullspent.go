package emit

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// giveUpPause is the wait after an event could not be read or moved.
const giveUpPause = time.Second

// classUnparked is the class of the outcome that allows a parked event one more receive. Every other outcome that leaves
// an event pending has a class, so the next Run can tell them apart.
const classUnparked = delivery.ClassNone

// usedUp reports whether m has no attempts left.
func (p *pull) usedUp(m *message) bool {
	if p.cfg.atMostOnce() {
		return m.attempts > 0
	}
	limit := uint32(p.cfg.Emitter.Retry.MaxAttempts)
	return limit > 0 && m.counted() >= limit
}

// isSpent reports whether m must not be offered again. If it has an obstacle, each receive of it would fail too, at the
// expense of the workers and the other keys.
func (p *pull) isSpent(m *message) bool { return p.usedUp(m) || m.obstacle != nil }

// spentCause tells whether only an obstacle keeps the spent message m from being offered.
func (p *pull) spentCause(m *message) delivery.Cause {
	if p.usedUp(m) || m.obstacle == nil {
		return delivery.CauseOther
	}
	return m.obstacle.Cause
}

// redriveOf returns the queue that takes the spent message m, or "". A mistake in the spec moves no event.
func (p *pull) redriveOf(m *message) string {
	if p.spentCause(m).InSpec() {
		return ""
	}
	return p.cfg.Emitter.Queue.Redrive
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

	for p.toGiveUp.len() > 0 && p.run.mayStart() && p.run.slots.anyFree() {
		account, ok := p.run.acquireMemory(p.toGiveUp.front().trackedBatch)
		if !ok {
			return
		}

		m := p.toGiveUp.pop()
		if p.cfg.atMostOnce() {
			p.conclude(m, delivery.Lost, m.reason)
			continue
		}

		redrives := p.redriveOf(m) != ""
		p.run.slots.used++
		p.run.memory.charge(m.trackedBatch, account)
		p.run.background(func() func() {
			b, err := p.run.deps.Queue.Load(m.first, m.position)
			if err == nil && redrives {
				err = p.run.deps.Queue.Redrive(p.run.attemptCtx, &b)
			}
			return func() { p.onSpent(m, b, err) } // if the Run has ended, the next one does it again
		})
	}
}

// onSpent continues after a spent event has been read and, if the queue has a redrive, moved. If the other queue is gone or
// does not allow the redrive, the event is treated as if no redrive were configured.
func (p *pull) onSpent(m *message, b Batch, err error) {
	p.run.slots.used--
	p.run.memory.release(m.trackedBatch)

	to := p.redriveOf(m)
	cause := fmt.Sprintf("retry.max_attempts %d used up", p.cfg.Emitter.Retry.MaxAttempts)
	if p.spentCause(m).InSpec() {
		cause = causeInSpec
		m.reason = OneLine(m.obstacle.Reason)
	}

	switch {
	case p.cfg.Resolved != nil && p.cfg.Resolved(m.first, m.last): // by a discard, or by a late outcome of the previous Run
		p.run.finish(m.trackedBatch)
	case err != nil && !errors.Is(err, ErrNoQueue) && !errors.Is(err, ErrRedriveDenied):
		p.giveUpLater(m, err)
		return
	case err == nil && to != "":
		p.conclude(m, delivery.Moved, "to the queue "+to)
	case p.run.parks(m.trackedBatch):
		p.parkRecorded(m, b, cause, spentReason(m, err))
	default:
		out := m.newOutcome(p.cfg.Now())
		out.Cause = p.spentCause(m)
		out.Reason = spentReason(m, err)
		m.id = b.ID
		p.run.memory.load(m.trackedBatch, b.Deliveries)
		p.run.letters.add(m.trackedBatch, delivery.Dead, delivery.ClassLease, cause, out)
	}
	p.giveUpFailure = nil
}

// spentReason says how the last receive of m ended, and why its redrive has failed, if redriveErr is set.
func spentReason(m *message, redriveErr error) string {
	const separator = "; no redrive: "

	// A message that an earlier Run has parked still has the failure of that Run's redrive in its reason.
	reason, _, _ := strings.Cut(m.reason, separator)
	if redriveErr == nil {
		return reason
	}
	return OneLine(reason + separator + redriveErr.Error())
}

func (p *pull) giveUpLater(m *message, err error) {
	if p.giveUpFailure == nil && !p.run.stop.stopping {
		p.run.log.Warn("events with used-up attempts cannot leave the queue; retrying", "error", err)
	}

	p.giveUpFailure = &delivery.Attempt{At: p.cfg.Now(), Class: delivery.ClassTransient, Reason: OneLine(err.Error())}
	p.giveUpAt = time.Now().Add(giveUpPause)
	p.toGiveUp.push(m)
}

// parkRecorded parks the spent message m once it has a record. b has its event.
func (p *pull) parkRecorded(m *message, b Batch, cause, reason string) {
	out := p.parkedOutcome(m, reason)
	if m.firstFailed.IsZero() { // it was never received
		m.firstFailed = out.At
	}

	m.id = b.ID
	p.run.memory.load(m.trackedBatch, b.Deliveries)
	p.run.recordParked(m.trackedBatch, out, cause, func() { p.park(m, out) })
}

func (p *pull) parkedOutcome(m *message, reason string) Outcome {
	out := m.newOutcome(p.cfg.Now())
	out.Class = delivery.ClassTransient
	out.Cause = p.spentCause(m)
	out.Reason = reason
	out.Head = m.position
	out.Parked = true
	out.Fingerprint = p.cfg.FingerprintOf(&out, untrusted.Text{})
	return out
}

// park makes m a stuck batch, which operators can retry or discard like that of any emitter.
func (p *pull) park(m *message, out Outcome) {
	p.setState(m, parked)
	p.note(m, out)
	p.run.memory.unload(m.trackedBatch)
	p.run.stuck[m.trackedBatch] = stuckParked
	p.parkedList = append(p.parkedList, m.trackedBatch)
}

func (p *pull) withdraw(match func(*trackedBatch) bool) (withdrawn []*trackedBatch) {
	take := func(batch *trackedBatch) bool {
		if !match(batch) {
			return false
		}
		withdrawn = append(withdrawn, batch)
		return true
	}

	p.unblocked.deleteFunc(func(batch *trackedBatch) bool { return batch.attempts > 0 && take(batch) })
	p.parkedList = slices.DeleteFunc(p.parkedList, take)
	return withdrawn
}

func (p *pull) withdrawOne(batch *trackedBatch) bool {
	if i := slices.Index(p.parkedList, batch); i >= 0 {
		p.parkedList = slices.Delete(p.parkedList, i, i+1)
		return true
	}
	return len(p.withdraw(func(waiting *trackedBatch) bool { return waiting == batch })) > 0
}

func (p *pull) retryNow(batch *trackedBatch) { p.toUnpark.push(batch) }

func (p *pull) retryAll(time.Time) (stuck int) {
	stuck = len(p.parkedList)
	for _, batch := range p.parkedList {
		p.toUnpark.push(batch)
	}
	p.parkedList = nil
	return stuck
}

func (p *pull) unparkRequested() {
	for p.toUnpark.len() > 0 {
		if m := p.messages[p.toUnpark.pop().first]; m != nil && m.state == parked {
			p.unpark(m)
		}
	}
}

// unpark allows one more receive.
func (p *pull) unpark(m *message) {
	if p.cfg.Resolved != nil && p.cfg.Resolved(m.first, m.last) {
		m.respond(ReplayResolved, "")
		p.run.finish(m.trackedBatch)
		return
	}

	// Report the failure again, so that whoever has asked for the retry can see that it is over.
	if m.obstacle != nil {
		reason := OneLine(m.obstacle.Reason)
		m.respond(ReplayNotSent, reason)
		p.park(m, p.parkedOutcome(m, reason))
		return
	}

	delete(p.run.stuck, m.trackedBatch)
	p.note(m, Outcome{Class: classUnparked, Reason: m.reason})
	p.run.outbox.afterCommit(func() { m.respondQueued("the queue offers it once more") })
	p.makeReady(m)
}
