package emit

import (
	"cmp"
	"slices"
	"time"

	"penstock/emit/target"
	"penstock/internal/spec"
)

// join is one attempt at several batches, for a sink that recognises repeats event by event (X01).
//
// Batches close by arrival time, so a slow trickle makes small ones, and a distant destination takes only a few attempts
// a second. So the batch whose turn it is, the leader, takes others along, up to the limits of one batch. They are those
// that wait in its queue, and those that wait in a lane only for other members. The attempt has the leader's slot and
// permit. Afterwards each member gets its own part of the answer, as if it had been sent alone.
//
// A failure counts only against the batch that has caused it. If the whole attempt fails, nobody knows which that is.
// Then all members wait again, the leader goes alone, and joins start small and double with each success.
type join struct {
	leader  *trackedBatch
	members []*trackedBatch // in log order, with the leader
}

// events returns the number of events in bs, or more if its payload is dropped.
func (bs *trackedBatch) events() int {
	return cmp.Or(len(bs.deliveries), int(bs.last-bs.first+1))
}

// fillsJoin reports whether more batches should be read, so that the next attempt is full.
func (p *push) fillsJoin() bool {
	queued := p.schedule.firstAttempts.all()
	return len(queued) > 0 && len(queued)*queued[len(queued)-1].events() < p.cfg.Emitter.Batch.Events && p.joins()
}

// joins is false under at-most-once, where a failed join would lose all its members, also those never tried.
func (p *push) joins() bool { return !p.cfg.atMostOnce() && p.run.deps.Target.JoinsBatches() }

// joinTo returns the join that leader leads, or nil if it goes alone. The retry of a stuck batch goes alone, because its
// failure would fail all later events.
func (p *push) joinTo(leader *trackedBatch) *join {
	ordered := leader.keys != nil
	if p.joinLimit < 2 || leader.pushed.alone || ordered && leader.phase == phaseRetrying || !p.joins() {
		return nil
	}
	queue := p.schedule.queue(firstQueue)
	if leader.phase == phaseRetrying {
		queue = p.schedule.queue(retryQueue)
	}
	j := &join{leader: leader}
	behind := p.run.lanes.walk()
	events := p.cfg.Emitter.Batch.Events
	bytes := cmp.Or(int(p.cfg.Emitter.Batch.Bytes), p.cfg.MemoryBytes)
	fits := func(bs *trackedBatch) bool {
		return len(j.members) < p.joinLimit && bs.events() <= events && bs.bytes <= bytes && !p.run.exceedsMemory(bs) &&
			!bs.pushed.alone && bs.pushed.early == nil && (bs.keys == nil || bs.attempts == 0)
	}
	for next := leader; next != nil; {
		j.members = append(j.members, next)
		events -= next.events()
		bytes -= next.bytes
		p.run.memory.reserve(next)
		next = behind.after(next, fits)
		if next == nil && queue.len() > 0 && fits(queue.front()) {
			next = queue.pop()
		}
	}
	if len(j.members) == 1 {
		p.run.memory.unreserve(leader)
		return nil
	}
	slices.SortFunc(j.members, func(a, b *trackedBatch) int { return cmp.Compare(a.first, b.first) })
	return j
}

// launchJoin is launch for several batches.
func (p *push) launchJoin(j *join) {
	payloads := make([][]Delivery, len(j.members))
	for i, bs := range j.members {
		payloads[i] = bs.deliveries
	}
	p.run.background(func() func() {
		d := p.sendJoin(j, payloads)
		return func() { p.onAttempt(d) }
	})
}

// sendJoin runs outside the loop. It reloads the payloads that are nil, and sends nothing if one cannot be loaded.
func (p *push) sendJoin(j *join, payloads [][]Delivery) attemptDone {
	d := attemptDone{bs: j.leader, join: j, payloads: payloads}
	for i := range payloads {
		if payloads[i] == nil {
			payloads[i], d.gone, d.err = p.run.reader.reload(p.run.attemptCtx, j.members[i].first)
		}
		if d.err != nil || d.gone {
			return d
		}
	}
	first, last := j.members[0], j.members[len(j.members)-1]
	all := &Batch{ID: first.id, First: first.first, Last: last.last, Deliveries: slices.Concat(payloads...), Joined: true}
	d.sent = j.leader.pushed.permit.Send(p.run.attemptCtx, all)
	return d
}

// onJoin acts on the result of a join. Its slot is free already.
func (p *push) onJoin(j *join, d *attemptDone, now time.Time) {
	var free []*trackedBatch
	for _, bs := range j.members {
		p.run.memory.unreserve(bs)
		if bs.blocked == 0 {
			free = append(free, bs)
		}
	}
	if d.answersMembers() {
		p.shareAnswer(j, d)
	} else {
		if d.sent.Fate == target.Answered {
			res := d.sent.Result
			res.Reason = oneLine(res.Reason)
			p.failures.failed(&res)
		}
		j.leader.pushed.alone = true
		p.joinLimit = 1
	}
	var again []*trackedBatch
	for _, bs := range free {
		if !p.takeEarly(bs, now) {
			again = append(again, bs)
		}
	}
	for _, bs := range slices.Backward(again) {
		p.schedule.queue(queueOf(bs)).pushFront(bs)
	}
}

// answersMembers reports whether the result says something about each member.
func (d *attemptDone) answersMembers() bool {
	if d.sent.Fate != target.Answered || !d.sent.OK && d.sent.Failures == nil {
		return false
	}
	for _, payload := range d.payloads {
		for _, res := range d.sent.Runs(payload) {
			if res.OK || target.Rejected(res.Class) {
				return true
			}
		}
	}
	return false
}

// shareAnswer gives each member its part of the answer. In an ordered channel, the sink has not tried the events behind
// one that must be tried again. Their batches get no answer, and so spend no attempt.
func (p *push) shareAnswer(j *join, d *attemptDone) {
	for i, bs := range j.members {
		own := d.sent
		delivered := true
		retried := false
		for _, res := range d.sent.Runs(d.payloads[i]) {
			if !res.OK {
				delivered = false
				retried = retried || !p.isFinal(bs, res.Class)
			}
		}
		if delivered {
			own.Result = Result{OK: true}
		}
		p.run.memory.load(bs, d.payloads[i])
		bs.pushed.early = &own
		if retried && p.cfg.Order != spec.OrderNone {
			return
		}
	}
}

// takeEarly acts on the answer that bs got in a join, and reports whether it has one. bs must be at the head of its lanes.
func (p *push) takeEarly(bs *trackedBatch, now time.Time) bool {
	sent := bs.pushed.early
	if sent == nil {
		return false
	}
	bs.pushed.early = nil
	p.onSent(bs, sent, now)
	return true
}
