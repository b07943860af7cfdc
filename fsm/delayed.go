package fsm

import (
	"cmp"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// cancel discards pending deliveries that the proposer has found to be delayed.
func (s *state) cancel(c command.Cancel) command.LettersResult {
	e := s.emitter(c.EmitterRef)
	if e == nil {
		return command.LettersResult{Status: command.NoSuchEmitter}
	}
	if c.SpecVersion != e.ch.version || c.CalendarRevision != s.calendar.Revision {
		return command.LettersResult{Status: command.StaleSpec}
	}

	result := command.LettersResult{Status: command.OK, States: make([]delivery.LetterState, len(c.Seqs))}
	var ranges []command.Outcome

	// Nothing has been sent since a hold began, so an event that has fallen due in the outage can still be cancelled.
	inTime := cmp.Or(s.heldSince, s.stamp) <= c.Deadline
	for i, seq := range c.Seqs {
		// An event that was sent a moment ago may be in the open batch, and only closed batches have outcomes.
		if seq > e.cut && seq <= e.ch.seq {
			s.cutOpen(e)
		}

		result.States[i] = e.cancelState(seq, inTime)
		if result.States[i] == command.CancelDone {
			ranges = extendRanges(ranges, seq)
		}
	}
	s.discardRanges(e, ranges)

	if len(ranges) > 0 && c.DedupKey != [16]byte{} {
		s.spoilContent(e.ch, &c.DedupKey)
	}
	return result
}

// cancelState returns what a cancellation does to a delivery.
func (e *emitter) cancelState(seq uint64, inTime bool) delivery.LetterState {
	if seq > e.ch.seq || e.has(seq) {
		return command.CancelNotPending
	}

	// An event may leave its batch only if no destination has seen that batch (I6).
	tried := e.retries[e.batchStart(seq)] != nil
	if !inTime || tried || seq > e.low+Window {
		return command.CancelTooLate
	}

	if seq > e.lastDecided() {
		return command.CancelUndecided
	}
	return command.CancelDone
}

// PendingRange returns the first run of consecutive pending deliveries in first..last. It reports false if there is none.
// A long run may be returned in several parts.
func (m *Machine) PendingRange(ref delivery.EmitterRef, first, last uint64) (Batch, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return Batch{}, false
	}
	return e.pendingRange(first, last)
}

func (e *emitter) pendingRange(first, last uint64) (Batch, bool) {
	const longest = 4096

	last = min(last, e.ch.seq)
	first = e.nextUnresolved(first, last)
	if first > last {
		return Batch{}, false
	}

	end := first
	for end < min(last, first+longest) && !e.has(end+1) {
		end++
	}
	return Batch{First: first, Last: end}, true
}
