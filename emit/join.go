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
	leader  *batchState
	members []*batchState // in log order, with the leader
}

// events returns the number of events in bs, or more if its payload is dropped.
func (bs *batchState) events() int {
	return cmp.Or(len(bs.deliveries), int(bs.last-bs.first+1))
}

// fillsJoin reports whether more batches should be read, so that the next attempt is full.
func (r *runner) fillsJoin() bool {
	queued := r.sched.first.all()
	return len(queued) > 0 && len(queued)*queued[len(queued)-1].events() < r.cfg.Emitter.Batch.Events && r.joins()
}

// joins is false under at-most-once, where a failed join would lose all its members, also those never tried.
func (r *runner) joins() bool { return !r.atMostOnce() && r.deps.Target.JoinsBatches() }

// joinTo returns the join that leader leads, or nil if it goes alone. The retry of a stuck batch goes alone, because its
// failure would fail all later events.
func (r *runner) joinTo(leader *batchState) *join {
	ordered := leader.keys != nil
	if r.joinLimit < 2 || leader.alone || ordered && leader.retry || !r.joins() {
		return nil
	}
	queue := r.sched.queue(leader.retry)
	j, behind := &join{leader: leader}, r.lanes.walk()
	events, bytes := r.cfg.Emitter.Batch.Events, cmp.Or(int(r.cfg.Emitter.Batch.Bytes), r.cfg.MemoryBytes)
	fits := func(bs *batchState) bool {
		return len(j.members) < r.joinLimit && bs.events() <= events && bs.bytes <= bytes && !r.exceedsMemory(bs) &&
			!bs.alone && bs.early == nil && (bs.keys == nil || bs.attempts == 0)
	}
	for next := leader; next != nil; {
		j.members, events, bytes = append(j.members, next), events-next.events(), bytes-next.bytes
		r.memory.reserve(next)
		if next = behind.after(next, fits); next == nil && queue.len() > 0 && fits(queue.front()) {
			next = queue.pop()
		}
	}
	if len(j.members) == 1 {
		r.memory.unreserve(leader)
		return nil
	}
	slices.SortFunc(j.members, func(a, b *batchState) int { return cmp.Compare(a.first, b.first) })
	return j
}

// launchJoin is launch for several batches. If one of them cannot be loaded, it sends nothing.
func (r *runner) launchJoin(j *join) {
	payloads := make([][]Delivery, len(j.members))
	for i, bs := range j.members {
		payloads[i] = bs.deliveries
	}
	r.attempts.Go(func() {
		d := attemptDone{bs: j.leader, join: j, payloads: payloads}
		for i := 0; i < len(payloads) && d.err == nil && !d.gone; i++ {
			if payloads[i] == nil {
				payloads[i], d.gone, d.err = r.reader.reload(r.attemptCtx, j.members[i].first)
			}
		}
		if first, last := j.members[0], j.members[len(j.members)-1]; d.err == nil && !d.gone {
			all := &Batch{ID: first.id, First: first.first, Last: last.last, Deliveries: slices.Concat(payloads...), Joined: true}
			d.sent = j.leader.permit.Send(r.attemptCtx, all)
		}
		r.results <- d
	})
}

// onJoin acts on the result of a join. Its slot is free already.
func (r *runner) onJoin(j *join, d *attemptDone, now time.Time) {
	var free []*batchState
	for _, bs := range j.members {
		r.memory.unreserve(bs)
		if bs.blocked == 0 {
			free = append(free, bs)
		}
	}
	if d.answersMembers() {
		r.shareAnswer(j, d)
	} else {
		if res := d.sent.Result; d.sent.Fate == target.Answered {
			res.Reason = oneLine(res.Reason)
			r.failures.failed(&res)
		}
		j.leader.alone, r.joinLimit = true, 1
	}
	var again []*batchState
	for _, bs := range free {
		if !r.takeEarly(bs, now) {
			again = append(again, bs)
		}
	}
	for _, bs := range slices.Backward(again) {
		r.sched.queue(bs.attempts > 0).pushFront(bs)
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
func (r *runner) shareAnswer(j *join, d *attemptDone) {
	for i, bs := range j.members {
		own, delivered, retried := d.sent, true, false
		for _, res := range d.sent.Runs(d.payloads[i]) {
			delivered, retried = delivered && res.OK, retried || !res.OK && !r.isFinal(bs, res.Class)
		}
		if delivered {
			own.Result = Result{OK: true}
		}
		r.memory.load(bs, d.payloads[i])
		if bs.early = &own; retried && r.cfg.Order != spec.OrderNone {
			return
		}
	}
}

// takeEarly acts on the answer that bs got in a join, and reports whether it has one. bs must be at the head of its lanes.
func (r *runner) takeEarly(bs *batchState, now time.Time) bool {
	sent := bs.early
	if sent == nil {
		return false
	}
	bs.early = nil
	r.onSent(bs, sent, now)
	return true
}
