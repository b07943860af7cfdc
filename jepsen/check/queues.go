package check

import (
	"math"
	"net/http"
	"slices"
	"strings"

	"penstock/jepsen/history"
)

// queued is what the workers know of one message in one queue. Times are those of the history.
type queued struct {
	leases            map[int]*lease // by the count of receives
	ackBegun, ackedAt int64          // the earliest of each; math.MaxInt64 without one
	lastAsked         int64          // of the receives that returned it
}

// lease is one receive.
type lease struct {
	receive    *history.Op // the response
	place      int         // in its messages
	asked, got int64
	ends       int64 // the earliest time at which it may expire
}

type queuedKey struct{ queue, body, copy string }

// queueCheck holds the state of checkQueues.
type queueCheck struct {
	*Result
	messages map[queuedKey]*queued
	ids      map[string]string // by body
	acked    map[string]bool   // by body: a worker may have acknowledged it, in any queue
	restores []int64           // when the cluster was restored from a backup
}

// checkQueues verifies P10 to P13, the order of keys, and the number of copies.
func checkQueues(in Input, f *facts) *Result {
	c := queueCheck{
		Result:   newResult("queues"),
		messages: map[queuedKey]*queued{},
		ids:      map[string]string{},
		acked:    map[string]bool{},
	}

	for _, fault := range in.Faults {
		if fault.Kind == "restore" && fault.Phase == history.Confirmed {
			c.restores = append(c.restores, fault.T)
		}
	}

	var sent, replays []*history.Op
	usesQueues := false
	for i := range in.Ops { // a client's operations are in order
		op := &in.Ops[i]
		call := f.pairs[opKey{op.Client, op.Seq}].invoke
		usesQueues = usesQueues || op.F == history.Enqueue

		switch {
		case op.Type == history.Invoke && op.F == history.Acknowledge:
			m := c.message(op, op.Seen[0])
			m.ackBegun = min(m.ackBegun, op.T)
		case op.Type == history.Invoke || call == nil:
		case op.F == history.Enqueue && op.Type == history.OK:
			sent = append(sent, op)
		case op.F == history.ReplayTo:
			replays = append(replays, op)
		case op.F == history.Receive && op.Type == history.OK:
			c.received(call, op)
		case op.F == history.Acknowledge, op.F == history.ChangeLease:
			c.settled(call, op)
		}
	}

	for key, m := range c.messages {
		c.exclusive(key, m)
	}
	c.complete(sent, f.holes)
	c.checkMoves(sent)
	if !f.holes {
		c.copied(replays)
	}

	return c.compared(int(c.Numbers["acknowledged"]), !usesQueues, "the workload has no queue")
}

func (c queueCheck) message(op *history.Op, s history.Seen) *queued {
	key := queuedKey{op.Channel, s.ID, s.Copy}
	if c.messages[key] == nil {
		c.messages[key] = &queued{leases: map[int]*lease{}, ackBegun: math.MaxInt64, ackedAt: math.MaxInt64}
	}

	if id, known := c.ids[s.ID]; known && id != s.Position {
		c.fail("%q has the message ids %s and %s", s.ID, id, s.Position)
	}
	c.ids[s.ID] = s.Position
	return c.messages[key]
}

// endOf returns the earliest time at which the requested lease may expire.
func endOf(call *history.Op) int64 { return call.T + int64(call.Lease-Tolerance(call.Lease)) }

func (c queueCheck) received(call, response *history.Op) {
	for place, s := range response.Seen {
		m := c.message(call, s)
		if m.leases[s.Receives] != nil {
			c.fail("P10: %s gave out receive %d of %q twice, the second time at %v", call.Channel, s.Receives, s.ID, round(response.T))
		}

		m.leases[s.Receives] = &lease{receive: response, place: place, asked: call.T, got: response.T, ends: endOf(call)}
		m.lastAsked = max(m.lastAsked, call.T)
		c.Numbers["receives"]++
		if !strings.HasPrefix(s.ID, call.Channel) && s.Receives == 1 {
			c.Numbers["moved"]++
		}
	}
}

// settled records and checks the response to an acknowledgement or a lease change.
func (c queueCheck) settled(call, response *history.Op) {
	s := call.Seen[0]
	m := c.message(call, s)
	acknowledges := call.F == history.Acknowledge
	l := m.leases[s.Receives]

	switch {
	case l == nil: // the history has a hole
	case response.Status == http.StatusBadRequest && c.restoredBetween(l.got, response.T):
		// A restore ends all receipt handles, although their leases go on.
		c.Numbers["handles ended by a restore"]++
	case response.Status == http.StatusBadRequest && !acknowledges && response.T >= endOf(call):
		// The node may have asked the owner twice, and the lease of its first try may be over.
		l.ends = min(l.ends, endOf(call))
	case response.Status == http.StatusBadRequest && response.T < l.ends && (acknowledges || m.ackBegun > response.T):
		c.fail("P11: %s rejected the handle of %q at %v, although its lease lasted: %s", call.Node, s.ID, round(response.T), response.Error)
	case response.Type == history.Fail:
	case acknowledges:
		c.acked[s.ID] = true
		if response.Type == history.OK {
			m.ackedAt = min(m.ackedAt, response.T)
			c.Numbers["acknowledged"]++
		}
	case response.Type == history.OK && call.Lease > 0:
		l.ends = endOf(call)
	default:
		l.ends = min(l.ends, endOf(call))
	}
}

func (c queueCheck) restoredBetween(from, to int64) bool {
	return slices.ContainsFunc(c.restores, func(at int64) bool { return from <= at && at <= to })
}

// exclusive verifies that a message is not handed out while it is leased, or after it was acknowledged.
func (c queueCheck) exclusive(key queuedKey, m *queued) {
	if m.lastAsked > m.ackedAt {
		c.fail("P13: %q was acknowledged at %v, and %s offered it after %v", key.body, round(m.ackedAt), key.queue, round(m.lastAsked))
	}

	for n, earlier := range m.leases {
		for k, later := range m.leases {
			if k > n && later.got < earlier.ends {
				c.fail("P12: %q was leased until %v at least, and %s gave it out again at %v", key.body, round(earlier.ends), key.queue, round(later.got))
			}
		}
	}
}

// complete verifies that each confirmed message was worked on, and in a FIFO queue in the order of its group.
// A message without a key is one that the workers let fail, so it has no place in an order.
func (c queueCheck) complete(sent []*history.Op, holes bool) {
	previous := map[string][]member{} // by group
	for _, op := range sent {
		s := op.Seen[0]
		m := c.message(op, s)
		if !c.acked[s.ID] && !holes {
			c.fail("P10: %q was confirmed at %v, but no worker could acknowledge it", s.ID, round(op.T))
		}

		if !strings.HasSuffix(op.Channel, ".fifo") || s.Key == "" || holes {
			continue
		}

		later, group := member{m, s.ID, s.Key}, previous[s.Key]
		for _, earlier := range group[max(0, len(group)-maxPerReceive):] {
			c.ordered(earlier, later)
			c.closed(earlier, later)
		}
		previous[s.Key] = append(group, later)
	}
}

// copied verifies that each confirmed replay has put a copy into its queue, and that no replay has put two.
func (c queueCheck) copied(replays []*history.Op) {
	type counts struct{ confirmed, possible, arrived int }
	all := map[queuedKey]*counts{} // without the copy
	for _, op := range replays {
		key := queuedKey{queue: op.Channel, body: op.Seen[0].ID}
		if all[key] == nil {
			all[key] = new(counts)
		}
		if op.Type == history.OK {
			all[key].confirmed++
			c.Numbers["replayed"]++
		}
		if op.Type != history.Fail {
			all[key].possible++
		}
	}

	for key, m := range c.messages {
		if n := all[queuedKey{queue: key.queue, body: key.body}]; n != nil && len(m.leases) > 0 {
			n.arrived++
		}
	}

	for key, n := range all {
		if n.arrived < n.confirmed || n.arrived > n.possible {
			c.fail("%s got %d copies of %q from %d confirmed replays and %d with an unknown result", key.queue, n.arrived, key.body, n.confirmed, n.possible-n.confirmed)
		}
	}
}
