package fsm

import (
	"math/bits"

	"penstock/internal/delivery"
)

// unresolvedBytes estimates the size of the backlog. Individual event sizes are not stored, so it scales the
// bytes since floorPoint, and the carried bytes, by the pending fraction. One stuck delivery thus does not count
// for everything delivered after it.
func (e *emitter) unresolvedBytes() uint64 {
	var bytes, events uint64
	if e.resolvedOrCarriedTo() < e.ch.seq {
		bytes = e.ch.bytes - e.floorPoint.bytes
		events = e.ch.seq + 1 - e.floorPoint.seq
	}
	if e.pendingCarriedTo > 0 {
		bytes += e.ch.carried.bytes
		events += e.ch.carried.events
	}
	return fraction(bytes, e.pending(), events)
}

// fraction returns bytes * part / of, capped at bytes.
func fraction(bytes, part, of uint64) uint64 {
	if part >= of {
		return bytes
	}
	hi, lo := bits.Mul64(bytes, part)
	n, _ := bits.Div64(hi, lo, of)
	return n
}

// OldestPending returns the stamp at which the emitter's oldest pending event was accepted, or false if there is
// none. It reads no log, so the stamp may be that of the point before the event: up to pointSpan too early.
func (m *Machine) OldestPending(ref delivery.EmitterRef) (stamp int64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || e.pending() == 0 {
		return 0, false
	}
	return e.ch.estimateStamp(e.low + 1)
}

// StampError is the most by which the stamps of OldestPending and PendingFrom are too early, in nanoseconds.
const StampError = pointSpan

// PendingFrom is like OldestPending for the events from a sequence number on, and also returns the event's sequence
// number. The event may still wait for its verdict.
func (m *Machine) PendingFrom(ref delivery.EmitterRef, from uint64) (seq uint64, stamp int64, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || e.pending() == 0 {
		return 0, 0, false
	}

	seq = e.nextUnresolved(max(from, e.low+1), e.ch.seq)
	if seq > e.ch.seq {
		return 0, 0, false
	}
	stamp, ok = e.ch.estimateStamp(seq)
	return seq, stamp, ok
}

// estimateStamp returns the stamp of a pending event if it was carried, and otherwise that of the point before it.
func (c *channel) estimateStamp(seq uint64) (stamp int64, ok bool) {
	if i := c.carried.from(seq); i < len(c.carried.runs) {
		run := c.carried.runs[i].info()
		first := run.First
		for _, span := range run.Spans {
			if first <= seq && seq < first+uint64(span.Count) {
				return span.Stamp, true
			}
			first += uint64(span.Count)
		}
	}

	p, ok := c.pointAt(seq)
	return p.stamp, ok
}
