package emit

import (
	"time"

	"penstock/internal/delivery"
)

// An emitter with expire_after discards a batch once all its events have expired (docs/internals/design/delivery.md#expiry). Each mode
// checks a batch when it is read, before it is attempted or leased, and once a second while it waits.

// expirySlack is the longest time after its expiry at which an attempt at a batch may start. An emitter with a backlog always
// works on events that are about to expire. Without any slack, each of them would expire during the commit or the read that
// precedes its attempt, and the emitter would never deliver again.
const expirySlack = time.Second

// batchExpiry is what it takes to discard a batch without its payload.
type batchExpiry struct {
	at     int64 // the cluster's time, or 0 for never
	events int   // that are pending

	// ranges is nil unless the batch was read with unsendable events. A discard must leave those out, because their own
	// outcomes may not be committed yet.
	ranges []ContiguousRange
}

// ExpiresAt returns the cluster's time, in Unix nanoseconds, at which the last of the deliveries expires. Their Due must be
// set. It returns 0 if the emitter has no expire_after.
func (c *Config) ExpiresAt(deliveries []Delivery) int64 {
	if c.Emitter.ExpireAfter == 0 {
		return 0
	}

	var due int64
	for i := range deliveries {
		due = max(due, deliveries[i].Accepted, deliveries[i].Due)
	}
	return c.Calendar.Add(due, c.Emitter.ExpireAfter.Duration())
}

// expiryOf returns the expiry of the sendable deliveries of b.
func (r *runner) expiryOf(b *Batch, sendable []Delivery) batchExpiry {
	if r.cfg.Emitter.ExpireAfter == 0 {
		return batchExpiry{}
	}

	expiry := batchExpiry{at: r.cfg.ExpiresAt(sendable), events: len(sendable)}
	if len(sendable) < len(b.Deliveries) {
		for _, part := range ContiguousRanges(sendable) {
			expiry.ranges = append(expiry.ranges, ContiguousRange{First: part.First, Last: part.Last})
		}
	}
	return expiry
}

// mayExpire reports whether the Run discards expired batches now. A pause keeps them, so that an operator can still raise
// expire_after.
func (r *runner) mayExpire() bool {
	return r.cfg.Emitter.ExpireAfter > 0 && !r.cfg.Paused && !r.leaseLost && !r.stop.stopping
}

// expiredBy returns the time up to which batches count as expired, or 0 if none does.
//
// That is normally the present. On an ordered channel, though, a key waits for the commit of a discard, and the next events of a
// busy key would expire during every such wait, so that none was ever sent. Discards therefore come in rounds. The first one, in
// expire, sets r.expiryRound, and for expirySlack only the batches that had expired by then count. The others may still be sent.
func (r *runner) expiredBy() int64 {
	if !r.mayExpire() {
		return 0
	}

	now := r.dueBy()
	if inRound := now < r.expiryRound+int64(expirySlack); inRound {
		return min(now, r.expiryRound)
	}
	return now
}

// expiredAt reports whether all events of the batch have expired at the given result of expiredBy.
func (batch *trackedBatch) expiredAt(now int64) bool {
	return batch.expiry.at != 0 && batch.expiry.at <= now
}

// hasExpired reports whether the batch should be discarded, or is being discarded.
func (r *runner) hasExpired(batch *trackedBatch) bool {
	return batch.phase == phaseExpiring || batch.expiredAt(r.expiredBy())
}

// tooLateToSend reports whether a batch that was chosen for an attempt has used up expirySlack since. It may be called
// outside the loop.
func (r *runner) tooLateToSend(batch *trackedBatch) bool {
	return batch.expiry.at != 0 && batch.expiredAt(r.dueBy()-int64(expirySlack))
}

// expire queues the discard of a batch that has no attempt or lease. The batch stays in its lanes until the commit.
func (r *runner) expire(batch *trackedBatch) {
	if !r.anyExpired {
		r.anyExpired = true
		r.log.Warn("discarding events that were not delivered in time", "expire_after", r.cfg.Emitter.ExpireAfter.String())
	}

	// Begin a round, in which everySecond discards the expired batches behind this one, so that they share its commit.
	// Compare with !=, because the last round lies in the future if this node's time has gone back.
	if now := r.expiredBy(); batch.keys != nil && now != r.expiryRound {
		r.expiryRound = now
		r.refreshAt = time.Time{}
	}

	batch.phase = phaseExpiring
	batch.respond(ReplayNotSent, "the event has expired")
	delete(r.stuck, batch)
	r.memory.unload(batch)

	// An outcome may include resolved deliveries, because the first final outcome of each one wins.
	ranges := batch.expiry.ranges
	if ranges == nil {
		ranges = []ContiguousRange{{First: batch.first, Last: batch.last}}
	}
	outcomes := make([]Outcome, len(ranges))
	for i, part := range ranges {
		outcomes[i] = batch.newOutcome(r.cfg.Now())
		outcomes[i].First, outcomes[i].Last = part.First, part.Last
	}
	r.outbox.add(report{batch: batch, kind: delivery.Expired, outcomes: outcomes, n: batch.expiry.events})
}

// tryExpire discards the batch if it has expired, and reports whether it did.
func (p *push) tryExpire(batch *trackedBatch) bool {
	if !p.run.hasExpired(batch) {
		return false
	}
	p.run.expire(batch)
	return true
}

func (p *push) expireWaiting(now int64) {
	expired := func(batch *trackedBatch) bool { return batch.expiredAt(now) }
	for _, batch := range p.withdraw(expired) {
		p.run.expire(batch)
	}
	p.schedule.firstAttempts.deleteFunc(func(batch *trackedBatch) bool { return expired(batch) && p.tryExpire(batch) })

	// The batches that wait in their lanes are not in the schedule.
	for _, batch := range p.run.admitted.all() {
		inJoin := batch.pushed.joined || batch.pushed.joinResult != nil
		if batch.phase == phaseWaiting && batch.blocked > 0 && !inJoin && expired(batch) {
			p.run.expire(batch)
		}
	}
}

// tryExpire discards a message without a lease if it has expired, and reports whether it did.
func (p *pull) tryExpire(m *message) bool {
	if !p.run.hasExpired(m.trackedBatch) {
		return false
	}

	p.setState(m, expired)
	p.run.expire(m.trackedBatch)
	return true
}

// finishesReceive reports whether the last receive of m must take its course even if m has expired. That is so while a worker
// has other messages of its group (P12), and if m has no attempts left, because it then leaves the queue in the usual way.
func (p *pull) finishesReceive(m *message) bool {
	return m.attempts > 0 && (p.usedUp(m) || p.awaitsFollowers(m))
}

func (p *pull) expireWaiting(now int64) {
	for _, batch := range p.run.admitted.all() {
		if batch.phase != phaseWaiting || !batch.expiredAt(now) {
			continue
		}

		m := p.messages[batch.first]
		if m.state == ready || m.state == parked || (m.state == blocked && !p.finishesReceive(m)) {
			p.tryExpire(m)
		}
	}

	p.withdraw(func(batch *trackedBatch) bool { return batch.phase == phaseExpiring })
}

// expireNextReady discards the expired messages that a receive would get next, and starts to read their replacements. A
// receive then waits for the reader, instead of coming back empty.
func (p *pull) expireNextReady(now time.Time) {
	if !p.run.mayExpire() {
		return
	}

	for p.fresh.Len() > 0 {
		if !p.tryExpire(p.fresh.Front().Value.(*message)) {
			break
		}
	}
	p.run.startReads(now)
}
