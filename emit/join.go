package emit

import (
	"cmp"
	"slices"
	"time"

	"penstock/emit/target"
	"penstock/internal/spec"
)

// join is one attempt at several batches, for a sink that recognises duplicates event by event.
//
// Batches are closed by arrival time, so a slow trickle of events produces small ones, while a distant destination can take
// only a few attempts a second. To make up for that, the batch whose turn it is (the leader) takes others along, up to the
// size limits of one batch. The candidates are the batches in its queue, and those that wait in a lane only for other
// members. The attempt uses the leader's slot and permit. Afterwards each member gets its own part of the response, as if
// it had been sent alone.
//
// A failure counts only against the batch that caused it. If the whole attempt fails, that batch is unknown, so all members
// are queued again and the leader is sent alone. Joins then start small and double in size with each success.
type join struct {
	leader  *trackedBatch
	members []*trackedBatch // in log order, with the leader
	parks   bool            // see Batch.Parks
}

// events returns the number of events in the batch, or more if its payload is dropped.
func (batch *trackedBatch) events() int {
	return cmp.Or(len(batch.deliveries), int(batch.last-batch.first+1))
}

// fillsJoin reports whether more batches should be read, so that the next attempt is full.
func (p *push) fillsJoin() bool {
	queued := p.schedule.firstAttempts.all()
	return len(queued) > 0 && len(queued)*queued[len(queued)-1].events() < p.cfg.Emitter.Batch.Events && p.joins()
}

// joins reports whether batches may be joined. They never are under at-most-once, where a failed join would lose all its
// members, including those that were never tried.
func (p *push) joins() bool { return !p.cfg.atMostOnce() && p.run.deps.Target.JoinsBatches() }

// joinTo returns the join that leader leads, or nil if it goes alone. The retry of a stuck batch goes alone, because its
// failure would fail all later events.
func (p *push) joinTo(leader *trackedBatch) *join {
	ordered := leader.keys != nil
	if p.joinLimit < 2 || leader.pushed.alone || (ordered && leader.phase == phaseRetrying) || !p.joins() {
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

	// admit charges the memory of a batch that it accepts, so that batch must become a member.
	admit := func(batch *trackedBatch) bool {
		withinLimits := len(j.members) < p.joinLimit && batch.events() <= events && batch.bytes <= bytes
		joinable := !batch.pushed.alone && batch.pushed.joinResult == nil && (batch.keys == nil || batch.attempts == 0)
		if !withinLimits || !joinable || p.run.hasExpired(batch) {
			return false
		}

		account, ok := p.run.acquireMemory(batch)
		if ok {
			p.run.memory.charge(batch, account)
		}
		return ok
	}

	for next := leader; next != nil; {
		j.members = append(j.members, next)
		events -= next.events()
		bytes -= next.bytes
		next = behind.after(next, admit)
		if next == nil && queue.len() > 0 && admit(queue.front()) {
			next = queue.pop()
		}
	}

	if len(j.members) == 1 {
		return nil
	}
	slices.SortFunc(j.members, func(a, b *trackedBatch) int { return cmp.Compare(a.first, b.first) })
	return j
}

// launchJoin is launch for several batches.
func (p *push) launchJoin(j *join) {
	payloads := make([][]Delivery, len(j.members))
	for i, batch := range j.members {
		payloads[i] = batch.deliveries
		batch.pushed.joined = true
		j.parks = j.parks || p.parksPoison(batch)
	}
	leaseEnd := p.run.leaseEnd

	p.run.background(func() func() {
		d := p.sendJoin(j, payloads)
		d.leaseEnd = leaseEnd
		return func() { p.onAttempt(d) }
	})
}

// sendJoin runs outside the loop. It reloads the payloads that are nil, and sends nothing if one cannot be loaded.
func (p *push) sendJoin(j *join, payloads [][]Delivery) attemptDone {
	d := attemptDone{batch: j.leader, join: j, payloads: payloads}
	for i := range payloads {
		if payloads[i] == nil {
			payloads[i], d.gone, d.err = p.run.reader.reload(p.run.attemptCtx, j.members[i].first)
		}
		if d.err != nil || d.gone {
			return d
		}
	}
	tooLate := func() bool { return slices.ContainsFunc(j.members, p.run.tooLateToSend) }
	if tooLate() {
		return d
	}

	first, last := j.members[0], j.members[len(j.members)-1]
	all := &Batch{ID: first.id, First: first.first, Last: last.last, Deliveries: slices.Concat(payloads...), Joined: true, TooLate: tooLate}
	all.Parks = j.parks
	all.FirstPoison = p.cfg.FirstPoison
	d.sent = j.leader.pushed.permit.Send(p.run.attemptCtx, all)
	return d
}

// onJoin handles the result of a join. Its slot is free already.
func (p *push) onJoin(j *join, d *attemptDone, now time.Time) {
	var free []*trackedBatch
	for _, batch := range j.members {
		p.run.memory.release(batch)
		batch.pushed.joined = false
		if batch.blocked == 0 {
			free = append(free, batch)
		}
	}

	if d.concernsMembers() {
		p.shareResponse(j, d)
	} else {
		if d.sent.Fate == target.Responded {
			res := d.sent.Result
			res.Reason = OneLine(res.Reason)
			p.failures.failed(&res)
		}
		j.leader.pushed.alone = true
		p.joinLimit = 1
	}

	var again []*trackedBatch
	for _, batch := range free {
		if !p.applyJoinResult(batch, now) {
			again = append(again, batch)
		}
	}
	for _, batch := range slices.Backward(again) {
		p.schedule.queue(queueOf(batch)).pushFront(batch)
	}
}

// concernsMembers reports whether the result says something about each member.
func (d *attemptDone) concernsMembers() bool {
	if d.sent.Fate != target.Responded || (!d.sent.OK && d.sent.Failures == nil) {
		return false
	}
	for _, payload := range d.payloads {
		for _, res := range d.sent.Runs(payload) {
			if res.OK || res.Class.BlamesEvents() {
				return true
			}
		}
	}
	return false
}

// shareResponse gives each member its part of the response. In an ordered channel, the sink has not tried the events behind
// one that must be tried again. Their batches get no response, and so spend no attempt.
func (p *push) shareResponse(j *join, d *attemptDone) {
	for i, batch := range j.members {
		own := d.sent
		delivered := true
		retried := false
		for _, res := range d.sent.Runs(d.payloads[i]) {
			if !res.OK {
				delivered = false
				retried = retried || !p.isFinal(batch, res.Class)
			}
		}

		if delivered {
			own.Result = Result{OK: true}
		}
		p.run.memory.load(batch, d.payloads[i])
		batch.pushed.joinResult = &own
		if retried && p.cfg.Order != spec.OrderNone {
			return
		}
	}
}

// applyJoinResult handles the response that the batch got in a join, and reports whether it has one. The batch must
// be at the head of its lanes.
func (p *push) applyJoinResult(batch *trackedBatch, now time.Time) bool {
	sent := batch.pushed.joinResult
	if sent == nil {
		return false
	}
	batch.pushed.joinResult = nil
	p.onSent(batch, sent, now)
	return true
}
