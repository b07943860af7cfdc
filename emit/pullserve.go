package emit

import (
	"container/heap"
	"context"
	"slices"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// call is a worker's request inside the loop. It may have to wait for the reader.
type call struct {
	ctx   context.Context
	began time.Time
	about []Settlement
	// try responds to the request now or after a commit, or returns false to be called again.
	try      func(p *pull, c *call, now time.Time) bool
	response chan error // gets one value
}

const (
	// catchUpTimeout is how long an empty receive and a count wait for the reader. A receive that has something waits fillTimeout.
	catchUpTimeout = time.Second
	fillTimeout    = 5 * time.Millisecond

	// receiveBytes limits the events of one receive, except the first.
	receiveBytes = 1 << 20

	// rowStep is the number of leases for which one result of QueueDeps.MayLease holds.
	rowStep = 64
)

// serve responds to the calls that need not wait any longer, and then wakes the nodes that wait for an event.
func (p *pull) serve(now time.Time) {
	p.calls = slices.DeleteFunc(p.calls, func(c *call) bool {
		if c.ctx.Err() != nil || p.run.leaseLost || p.run.stop.stopping {
			c.response <- ErrNotServing
			return true
		}
		return !p.unread(c) && c.try(p, c, now)
	})

	// Poll while calls are waiting, because nothing signals that the filter has dropped the unread events.
	if len(p.calls) > 0 {
		p.wakeBy(now.Add(fillTimeout))
	}

	if len(p.watchers) > 0 && (p.run.stop.stopping || p.offers(now)) {
		for node, wake := range p.watchers {
			close(wake)
			delete(p.watchers, node)
		}
	}
}

// unread reports whether a call is about an event that an earlier Run has leased, and this one has yet to read.
func (p *pull) unread(c *call) bool {
	return slices.ContainsFunc(c.about, func(s Settlement) bool {
		return s.Seq > p.run.reader.after && (p.cfg.Resolved == nil || !p.cfg.Resolved(s.Seq, s.Seq))
	})
}

// offers reports whether a receive would get an event now.
func (p *pull) offers(now time.Time) bool { return p.counts[ready] > 0 && p.mayLease(now) }

// mayLease reports whether the emitter and its rate allow a lease now.
func (p *pull) mayLease(now time.Time) bool {
	if p.cfg.Paused || p.run.letters.blocked || p.run.leaseLost {
		return false
	}
	if p.cfg.Emitter.Rate.IsZero() {
		return true
	}

	lacking := 1 - p.pace.TokensAt(now)
	if lacking > 0 {
		p.wakeBy(now.Add(time.Duration(lacking*float64(p.cfg.Emitter.Rate.Interval())) + time.Microsecond))
	}
	return lacking <= 0
}

// catchingUp reports whether the reader is about to bring further events.
func (p *pull) catchingUp() bool {
	return p.run.spill.reading || len(p.run.delays.reading) > 0 || (p.run.reader.busy && p.run.deps.Queue.PendingAfter(p.run.reader.after))
}

// awaitsReader reports whether a receive should wait. Clients send and then receive at once, and expect their event.
func (p *pull) awaitsReader(q Receive, waited time.Duration) bool {
	have := p.available(q.Most)
	mayWait := waited < fillTimeout || (have == 0 && waited < catchUpTimeout)
	return have < q.Most && mayWait && p.catchingUp()
}

// receive queues the leases for one worker.
func (p *pull) receive(q Receive, now time.Time) (got []Received, err error) {
	if q.AllOrNone && p.available(q.Most) < q.Most {
		return nil, nil
	}

	full := p.counts[ready] == 0 && p.run.reservation.denied
	bytes := 0
	reason := OneLine(delivery.LeaseBegun(q.Worker, q.Lease))
	var followers []*message // of the latest head; they come before any other group
	for len(got) < q.Most && (len(followers) > 0 || p.counts[ready] > 0) && p.mayLease(now) {
		var m *message
		if len(followers) > 0 && p.hasRow(followers[0]) {
			m = followers[0]
			followers = followers[1:]
		} else if m = p.nextReady(); m != nil {
			followers = p.followers(m)
		} else {
			full = true
			break
		}

		if p.tryExpire(m) {
			followers = nil // They wait for the commit of the discard.
			continue
		}

		bytes += m.bytes
		if bytes > receiveBytes && len(got) > 0 {
			break
		}
		p.pace.AllowN(now, 1)
		got = append(got, p.lease(m, q, reason))
	}

	if len(got) == 0 && full {
		return nil, ErrTooManyLeases
	}
	p.run.meter.leased(len(got))
	return got, nil
}

// nextReady returns the next message to lease. It returns nil if every ready message needs a new row in the replicated
// state and none is available.
func (p *pull) nextReady() *message {
	if p.fresh.Len() > 0 && (p.freshIsNext || p.returned.Len() == 0) {
		if m := p.fresh.Front().Value.(*message); p.hasRow(m) {
			return m
		}
	}
	if p.returned.Len() == 0 {
		return nil
	}
	return p.returned.Front().Value.(*message)
}

// hasRow reports whether the replicated state has capacity for a lease of m. It may reserve further rows.
func (p *pull) hasRow(m *message) bool {
	if m.attempts == 0 && p.rows == 0 && p.run.deps.Queue.MayLease() {
		p.rows = rowStep
	}
	return m.attempts > 0 || p.rows > 0
}

// lease begins an attempt.
func (p *pull) lease(m *message, q Receive, reason string) Received {
	if m.state == ready { // a follower takes no turn
		p.freshIsNext = m.attempts > 0
	}

	p.setState(m, leased)
	m.attempts++
	m.unreported++
	p.setLease(m, q.Lease, reason, q.ID)
	m.received = m.lastFailed
	p.lastReceive = m.lastFailed
	p.run.progress.at = time.Now()

	if m.attempts == 1 {
		m.firstFailed = m.received
		p.rows--
	}

	p.countReceive(m)
	p.noteIfOften(m)
	return p.handOut(m)
}

// renew restarts the given leases at their full length, unless they have ended. It begins no new attempt, and it leaves out
// any message whose predecessor the worker would not get.
func (p *pull) renew(q Receive, leases []Settlement) (got []Received) {
	for _, l := range leases {
		m := p.messages[l.Seq]
		if m == nil || m.state != leased || m.attempts != l.Attempt {
			continue
		}

		if before := p.predecessor(m); before == nil || includes(got, before.first) {
			p.setState(m, leased)
			p.setLease(m, q.Lease, m.reason, q.ID)
			got = append(got, p.handOut(m))
		}
	}
	return got
}

// handOut describes a leased message. The result has no event if its payload is not in memory.
func (p *pull) handOut(m *message) Received {
	got := Received{
		Receipt:  Receipt{m.first, m.attempts},
		Position: m.position,
		Accepted: m.accepted,
		First:    m.firstFailed.UnixNano(),
	}

	if before := p.predecessor(m); before != nil {
		got.follows = before.first
	}
	if m.deliveries != nil {
		got.Event = &m.deliveries[0].Event
	}

	p.run.memory.unload(m.trackedBatch)
	return got
}

// setLease queues a lease or its new length. The length counts from the commit, so that a slow commit does not use it
// up. The next Run counts from the outcome's time, which is never before the worker's call.
func (p *pull) setLease(m *message, length time.Duration, reason string, receive uint64) {
	m.length = length
	m.reason = reason
	p.note(m, Outcome{Class: delivery.ClassLease, Reason: reason, RetryAfter: length, Receive: receive})
	m.uncommitted++
	p.run.outbox.afterCommit(func() {
		m.uncommitted--
		if m.uncommitted == 0 && m.state == leased {
			m.ends = time.Now().Add(m.length)
			heap.Push(&p.leases, m)
		}
	})
}

// settle queues what a worker has decided about one event.
//
// Without order, a late acknowledgement still counts, because the work is done. With order it would free the key while
// another worker has the event. No handle may ever change the lease of a later receive.
func (p *pull) settle(s Settlement, worker string) Settled {
	m := p.messages[s.Seq]
	if m == nil || m.state == acknowledged {
		return NotPending
	}

	latest := m.attempts == s.Attempt
	hasLease := latest && m.state == leased
	lateAllowed := p.cfg.Order == spec.OrderNone && (m.state == ready || m.state == leased)
	switch {
	case s.Acknowledge && (hasLease || lateAllowed):
		p.setState(m, acknowledged)
		p.conclude(m, delivery.Delivered, "to "+worker)
		p.lastAck = p.cfg.Now()
	case s.Acknowledge:
		return LeaseOver
	case s.Lease == 0 && (!hasLease || (m.uncommitted > 0 && m.length == 0)):
		// The message is already back in the queue, or on its way there.
	case hasLease || (latest && lateAllowed):
		if !hasLease {
			p.run.memory.forgetLatest(m.trackedBatch) // the lease has not run out after all
		}
		p.setState(m, leased)
		p.setLease(m, s.Lease, delivery.LeaseChanged(m.reason, s.Lease), 0)
	default:
		return LeaseOver
	}
	return Done
}

// confirm responds to a call once its outcomes are committed (P10).
func (p *pull) confirm(c *call) { p.run.outbox.afterCommit(func() { c.response <- nil }) }
