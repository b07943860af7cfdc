package emit

import (
	"container/list"
	"slices"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A group is the messages of one lane. A receive takes its head, which is the only one that is ever ready, and up to
// queue.per_key - 1 followers. Each has a lease of its own (docs/internals/design/delivery.md#queues).
//
// Invariant (P12): while a message of a group is leased, the head is neither offered nor given up. That rule does not
// read queue.per_key, so it also covers the leases from before a change of the spec.

// groupOf returns the start of m's lane, as far as one receive can reach. It is empty if m has no lane.
func (p *pull) groupOf(m *message) []*trackedBatch {
	if len(m.keys) == 0 {
		return nil
	}
	lane := p.run.lanes.byKey[m.keys[0]]
	return lane[:min(len(lane), MaxReceive)]
}

// followers returns the messages that a receive may take after a ready head, in order.
func (p *pull) followers(head *message) (all []*message) {
	group := p.groupOf(head)
	for i := 1; i < min(len(group), p.cfg.Emitter.Queue.PerKey); i++ {
		m := p.messages[group[i].first]
		if m.state != blocked || p.isSpent(m) {
			break
		}
		all = append(all, m)
	}
	return all
}

// available counts the messages that a receive could get, up to limit.
func (p *pull) available(limit int) int {
	n := p.counts[ready]
	for _, heads := range [...]*list.List{&p.fresh, &p.returned} {
		for e := heads.Front(); e != nil && n < limit; e = e.Next() {
			n += len(p.followers(e.Value.(*message)))
		}
	}
	return min(n, limit)
}

// awaitsFollowers reports whether a worker still has a message behind head, or its acknowledgement is not committed.
func (p *pull) awaitsFollowers(head *message) bool {
	return slices.ContainsFunc(p.groupOf(head), func(batch *trackedBatch) bool {
		if batch.attempts == 0 || batch == head.trackedBatch {
			return false
		}
		state := p.messages[batch.first].state
		return state == leased || state == acknowledged
	})
}

// offerHead looks at the head of a lane again, after a follower was settled or has lost its lease.
func (p *pull) offerHead(keys []uint64) {
	for _, key := range keys {
		if lane := p.run.lanes.byKey[key]; len(lane) > 0 && p.messages[lane[0].first].state == blocked {
			p.offer(p.messages[lane[0].first])
		}
	}
}

// predecessor returns the nearest message before m in its group that is not acknowledged, or nil.
func (p *pull) predecessor(m *message) (before *message) {
	for _, batch := range p.groupOf(m) {
		if batch == m.trackedBatch {
			break
		}
		if other := p.messages[batch.first]; other.state != acknowledged {
			before = other
		}
	}
	return before
}

// excuse stops the receives of m from counting as attempts if its lease ends behind an unfinished message, because a worker
// that respects the order cannot have tried m yet. The outcome is committed before the one that removes the head, so the
// next Run knows about it too.
func (p *pull) excuse(m *message) {
	if m.excused == m.attempts || p.cfg.atMostOnce() || p.predecessor(m) == nil {
		return
	}

	m.excused = m.attempts
	delete(p.often, m.first)
	p.note(m, Outcome{Class: delivery.ClassLease, Reason: m.reason})
}

// counted returns the receives that count for retry.max_attempts.
func (m *message) counted() uint32 { return m.attempts - m.excused }

// inheritedLeases describes the leases that a Run finds in the replicated state, also those that are over.
type inheritedLeases struct {
	last uint64    // the highest sequence number
	end  time.Time // the latest, by the cluster's clock
}

func (p *pull) inheritLeases() {
	if p.cfg.Order != spec.OrderNone {
		p.inherited.last, p.inherited.end = p.run.deps.Queue.LastLease()
	}
}

// unreadLeases reports whether the reader has yet to reach an event that an earlier Run has leased. It may be the
// follower of a head that this Run has read.
func (p *pull) unreadLeases() bool {
	after := p.run.reader.after
	return after < p.inherited.last && p.run.deps.Queue.PendingAfter(after)
}

// mayEndLeases reports whether expired leases may be ended. They may not while a head could be offered or given up before
// its followers have been read. If the reader cannot reach them, for example for lack of capacity, the queue stops only
// until their leases expire.
func (p *pull) mayEndLeases() bool {
	return !p.unreadLeases() || (!p.catchingUp() && p.cfg.Now().After(p.inherited.end))
}
