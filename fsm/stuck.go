package fsm

import (
	"cmp"
	"encoding/hex"
	"slices"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A batch is stuck if an attempt at it has failed and it blocks an order key. It is still pending, but
// operators address it like a dead letter, by the id that its first event would have as one.
const (
	StateRetrying = "retrying" // stuck, with retries left
	StateParked   = "parked"   // stuck, and its retries are used up
)

// setWait records the wait after the latest failed attempt at one of e's batches.
func (s *state) setWait(e *emitter, t *retry, w command.Wait) {
	if w.Head != t.Head {
		t.id = s.letterID(e.ref(), w.Head)
	}
	t.Wait = w
}

// stuckState returns StateRetrying, StateParked, or "" if t is not stuck. It consults the spec, which may have
// changed since the attempt.
func (e *emitter) stuckState(t *retry) string {
	switch {
	case t == nil || t.Head.IsZero() || e.ch.spec.Order == spec.OrderNone:
		return ""
	case t.Parked && e.ch.spec.OnKeyFailure == "park":
		return StateParked
	}
	return StateRetrying
}

// exhausted reports whether t is parked and has had its last automatic attempt, without having been rejected. The owner holds
// the batch by the same rule (emit/held.go). excused is the number of its attempts that don't count.
func (e *emitter) exhausted(t *retry, excused uint32) bool {
	if e.stuckState(t) != StateParked || delivery.RejectedForGood(t.Class, t.Cause) {
		return false
	}
	return e.spec.ParkedExhausted(t.Attempts-excused, spec.Duration(t.LastFailed-t.FirstFailed-t.Paused), t.Cause)
}

// stuckLetter describes the batch that contains seq, if it is stuck.
func (e *emitter) stuckLetter(seq uint64) (FailedDelivery, bool) {
	c, ok := e.batches.find(seq)
	t := e.retries[c.First]
	if !ok || e.stuckState(t) == "" {
		return FailedDelivery{}, false
	}

	l := FailedDelivery{
		ID:          hex.EncodeToString(t.id[:]),
		Channel:     e.ch.spec.Name,
		Emitter:     e.name,
		EmitterRef:  e.ref(),
		Seq:         e.nextUnresolved(c.First, c.Last),
		Position:    t.Head,
		State:       e.stuckState(t),
		Class:       t.Class,
		Status:      t.Status,
		Attempts:    t.Attempts,
		Cause:       t.Cause,
		Rejected:    delivery.RejectedForGood(t.Class, t.Cause),
		Exhausted:   e.exhausted(t, t.Excused),
		MaxRetries:  e.spec.DeadLetter.MaxRetries,
		Reason:      t.Reason,
		At:          t.LastFailed,
		Epoch:       e.epoch,
		Owner:       e.owner,
		Fingerprint: cmp.Or(t.Fingerprint, delivery.StatusFingerprint(t.Class, t.Status)),
		StuckSince:  t.FirstFailed,
		selectedBy:  t.selectedBy,
	}
	l.StuckEvents = e.pendingIn(c)
	return l, true
}

// stuckHead returns the retry state of a batch that has blocked a key, if seq is its first pending event.
func (e *emitter) stuckHead(seq uint64) (*retry, bool) {
	b, ok := e.batches.find(seq)
	t := e.retries[b.First]
	return t, ok && t != nil && !t.Head.IsZero() && e.nextUnresolved(b.First, b.Last) == seq
}

func (e *emitter) pendingIn(b Batch) (n int) {
	for seq := b.First; seq <= b.Last; seq++ {
		if !e.has(seq) {
			n++
		}
	}
	return n
}

// stuckLetters iterates in log order over the stuck batches in the given state whose first pending event is above after.
func (e *emitter) stuckLetters(state string, after uint64) func(func(FailedDelivery) bool) {
	return e.stuckLettersWhere(after, func(t *retry) bool { return e.stuckState(t) == state })
}

// parkedLetters is stuckLetters for the parked batches. It adds those that were parked until job released them. job may be nil.
func (e *emitter) parkedLetters(job *Job, after uint64) func(func(FailedDelivery) bool) {
	return e.stuckLettersWhere(after, func(t *retry) bool {
		return e.stuckState(t) == StateParked || (job != nil && job.is(t.selectedBy))
	})
}

func (e *emitter) stuckLettersWhere(after uint64, wanted func(*retry) bool) func(func(FailedDelivery) bool) {
	return func(yield func(FailedDelivery) bool) {
		from := after
		if straddling, ok := e.batches.find(after); ok {
			from = straddling.First
		}

		firsts := e.retriesInOrder()
		start, _ := slices.BinarySearch(firsts, from)
		for _, first := range firsts[start:] {
			if t := e.retries[first]; t == nil || !wanted(t) {
				continue
			}
			if l, ok := e.stuckLetter(first); ok && l.Seq > after && !yield(l) {
				return
			}
		}
	}
}

// StuckMembers returns the sequence numbers of the pending events in the batch that contains seq, in ascending order.
func (m *Machine) StuckMembers(ref delivery.EmitterRef, seq uint64) (members []uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return nil
	}

	b, ok := e.batches.find(seq)
	for member := b.First; ok && member <= b.Last; member++ {
		if !e.has(member) {
			members = append(members, member)
		}
	}
	return members
}

// StuckAt returns the stuck batch that contains seq.
func (m *Machine) StuckAt(ref delivery.EmitterRef, seq uint64) (FailedDelivery, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return FailedDelivery{}, false
	}
	return e.stuckLetter(seq)
}

// Parked counts the parked batches of an emitter, and their pending events.
func (m *Machine) Parked(ref delivery.EmitterRef) (batches, events uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || e.ch.spec.Order == spec.OrderNone {
		return 0, 0
	}

	for first, t := range e.retries {
		if e.stuckState(t) != StateParked {
			continue
		}
		if b, ok := e.batches.find(first); ok {
			batches++
			events += uint64(e.pendingIn(b))
		}
	}
	return batches, events
}

// FindStuck looks up a stuck batch by id. It visits every batch with a failed attempt.
func (m *Machine) FindStuck(id string) (FailedDelivery, bool) {
	key, ok := parseLetterID(id)
	if !ok {
		return FailedDelivery{}, false
	}

	m.mu.RLock()
	defer m.mu.RUnlock()

	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			for first, t := range e.retries {
				if t.id == key {
					return e.stuckLetter(first)
				}
			}
		}
	}
	return FailedDelivery{}, false
}

// discardStuck discards the whole batch of the pending delivery seq, and reports whether it was stuck.
// Only a purge takes single events out of a batch, because that needs a pause (I6).
func (s *state) discardStuck(e *emitter, seq uint64) bool {
	l, ok := e.stuckLetter(seq)
	if !ok {
		return false
	}

	c, _ := e.batches.find(seq)
	low := e.low
	outcomes := []command.Outcome{{First: c.First, Last: c.Last}}
	s.discardRange(e, &outcomes[0])
	s.rememberClosed(closedLetter{ref: e.ref(), seq: l.Seq, position: l.Position, kind: delivery.Discarded, stamp: s.stamp})
	s.releaseResolved(e, low, outcomes)
	return true
}
