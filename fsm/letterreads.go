package fsm

import (
	"encoding/hex"

	"penstock/delivery"
	"penstock/event"
)

// LetterLookup is the result of FindLetter. If neither Open nor Closed is set, the id is unknown or was
// closed too long ago.
type LetterLookup struct {
	Open   bool
	Letter DeadLetter // if Open
	Closed bool
	Result delivery.Kind // if Closed: Replayed or Discarded
	At     int64         // if Closed: the stamp
	// If Closed, these fields identify the delivery.
	delivery.EmitterRef
	Seq      uint64
	Position event.Position
}

// FindLetter looks up a dead letter by id, for example after a replay with an unknown outcome.
func (m *Machine) FindLetter(id string) LetterLookup {
	var key [16]byte
	if len(id) != 2*len(key) {
		return LetterLookup{}
	}
	// Reject upper-case digits, because a second spelling of an id could cause a second replay.
	if _, err := hex.Decode(key[:], []byte(id)); err != nil || hex.EncodeToString(key[:]) != id {
		return LetterLookup{}
	}
	m.mu.RLock()
	defer m.mu.RUnlock()
	if ref, ok := m.mu.open[key]; ok {
		l, ok := m.mu.deadLetterOf(ref.e, ref.seq)
		return LetterLookup{Open: ok, Letter: l}
	}
	if l := m.mu.closedLetters.byID[key]; l != nil {
		return LetterLookup{
			Closed: true, Result: l.kind, At: l.stamp, EmitterRef: l.ref, Seq: l.seq,
			Position: l.position,
		}
	}
	return LetterLookup{}
}

// LetterCursor is a pagination cursor. Dead letters are ordered by its fields.
type LetterCursor struct{ ChannelIndex, EmitterIndex, Seq uint64 }

// LetterQuery selects open dead letters. Empty filters match everything.
type LetterQuery struct {
	Channel, Emitter, State string
	After                   LetterCursor
	Limit                   int // 0 = 100
	// Replayable selects only letters fit for a scheduled replay: dead, unclaimed and below max_retries.
	Replayable bool
}

// DeadLetterPage returns up to q.Limit open dead letters after the cursor, the next cursor, and whether more
// follow. It does not scan the letters of earlier pages.
func (m *Machine) DeadLetterPage(q LetterQuery) (page []DeadLetter, next LetterCursor, more bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if q.Limit <= 0 {
		q.Limit = 100
	}
	next = q.After
	for _, c := range m.mu.order { // by creation index
		if (q.Channel != "" && c.spec.Name != q.Channel) || c.index < q.After.ChannelIndex {
			continue
		}
		for _, e := range c.byIndex() {
			if q.Emitter != "" && e.name != q.Emitter {
				continue
			}
			var after uint64
			if c.index == q.After.ChannelIndex {
				if e.index < q.After.EmitterIndex {
					continue
				}
				if e.index == q.After.EmitterIndex {
					after = q.After.Seq
				}
			}
			for l := range e.openLetters(q, after) {
				if len(page) == q.Limit {
					return page, next, true
				}
				page = append(page, l)
				next = LetterCursor{c.index, e.index, l.Seq}
			}
		}
	}
	return page, next, false
}

// openLetters iterates over the emitter's matching open letters with Seq > after.
func (e *emitter) openLetters(q LetterQuery, after uint64) func(func(DeadLetter) bool) {
	return func(yield func(DeadLetter) bool) {
		for _, d := range e.letters[max(e.lettersAt(after)-1, 0):] {
			if (q.State != "" && q.State != d.state()) || (q.Replayable && d.poison) {
				continue
			}
			for i := range d.letters {
				seq := d.first + uint64(i)
				if d.letters[i].closed || seq <= after {
					continue
				}
				if q.Replayable && (e.claims[seq] != nil || e.spec.DeadLetter.Exhausted(d.letters[i].replays)) {
					continue
				}
				if !yield(e.deadLetter(d, i)) {
					return
				}
			}
		}
	}
}

// LetterTotals summarises the open dead letters of one emitter.
type LetterTotals struct {
	Channel, Emitter string
	delivery.EmitterRef
	Dead, Poison             uint64
	Claimed                  int   // replays under way
	OldestDead, OldestPoison int64 // stamps; 0 without one
}

// LetterTotals are the totals of every emitter that has open dead letters or poison.
func (m *Machine) LetterTotals() []LetterTotals {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var all []LetterTotals
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.dead+e.poison == 0 {
				continue
			}
			t := LetterTotals{
				Channel: c.spec.Name, Emitter: e.name, EmitterRef: e.ref(), Dead: e.dead, Poison: e.poison,
				Claimed: len(e.claims),
			}
			for _, d := range e.letters {
				oldest := &t.OldestDead
				if d.poison {
					oldest = &t.OldestPoison
				}
				if *oldest == 0 || d.stamp < *oldest {
					*oldest = d.stamp
				}
			}
			all = append(all, t)
		}
	}
	return all
}
