package fsm

import (
	"slices"
	"sort"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// letterRange is a contiguous range of deliveries that one outcome turned into dead letters or poison.
type letterRange struct {
	first    uint64
	letters  []letterSlot
	poison   bool
	class    delivery.Class
	status   uint16
	attempts uint32
	reason   string
	at       int64  // time of the last attempt, as reported by the owner
	stamp    int64  // of the entry with the outcome
	node     string // the owner that holds the record
	epoch    uint64
	// batch is the id of their batch, which may contain other deliveries too.
	batch [16]byte
	row   string
}

// letterSlot is one dead letter in a letterRange. A successful replay or a discard closes it.
type letterSlot struct {
	position event.Position
	replays  uint32
	closed   bool
}

// addLetters turns the outcome's unresolved deliveries into dead letters or poison.
func (s *state) addLetters(e *emitter, o *command.Outcome) {
	attempts := e.attemptsOf(o)
	proto := letterRange{
		poison: o.Kind == delivery.Poison, class: o.Class, status: o.Status, attempts: attempts, reason: o.Reason, at: o.At,
		stamp: s.stamp, node: e.owner, epoch: e.epoch, batch: o.Batch,
	}
	var d *letterRange
	n := s.resolveRange(e, o, func(seq uint64) {
		if d == nil || d.first+uint64(len(d.letters)) != seq {
			next := proto
			d = &next
			d.first, d.row = seq, rowKey(tableDead, e.ch.index, e.index, seq)
			e.insertLetters(d)
			s.mark(d.row)
		}
		d.letters = append(d.letters, letterSlot{position: positionOf(o, seq)})
		s.open[letterID(e.ref(), positionOf(o, seq))] = letterRef{e, seq}
	})
	if proto.poison {
		e.poison += n
	} else {
		e.dead += n
	}
}

func (e *emitter) lettersAt(seq uint64) int {
	return sort.Search(len(e.letters), func(i int) bool { return e.letters[i].first > seq })
}

func (e *emitter) insertLetters(d *letterRange) {
	e.letters = slices.Insert(e.letters, e.lettersAt(d.first), d)
}

// updateLetters applies a replay outcome or a discard to the open dead letters in its range.
func (s *state) updateLetters(e *emitter, o *command.Outcome) {
	for i := max(e.lettersAt(o.First)-1, 0); i < len(e.letters) && e.letters[i].first <= o.Last; {
		d, open := e.letters[i], false
		for j := range d.letters {
			l := &d.letters[j]
			if seq := d.first + uint64(j); !l.closed && o.First <= seq && seq <= o.Last {
				s.updateLetter(e, d, l, seq, o)
			}
			open = open || !l.closed
		}
		if open {
			i++
		} else {
			s.mark(d.row)
			e.removeLetters(i)
		}
	}
}

// updateLetter ends a letter's claim, and closes the letter unless the replay failed. A failure counts only
// while the letter is claimed, so a repeated proposal counts once.
func (s *state) updateLetter(e *emitter, d *letterRange, l *letterSlot, seq uint64, o *command.Outcome) {
	claimed := e.claims[seq] != nil
	s.unclaim(e, seq)
	if o.Kind == delivery.ReplayFailed {
		if claimed {
			l.replays += o.Attempts
			s.mark(d.row)
		}
		return
	}
	s.mark(d.row)
	l.closed = true
	delete(s.open, letterID(e.ref(), l.position))
	s.rememberClosed(closedLetter{
		ref: e.ref(), seq: seq, position: l.position, kind: o.Kind, stamp: s.stamp,
	})
	if d.poison {
		e.poison--
	} else {
		e.dead--
	}
	if o.Kind == delivery.Replayed {
		e.delivered++
	} else {
		e.discarded++
	}
}

// indexLetters adds the open letters of d to the index by id.
func (s *state) indexLetters(e *emitter, d *letterRange) {
	for i := range d.letters {
		if !d.letters[i].closed {
			s.open[letterID(e.ref(), d.letters[i].position)] = letterRef{e, d.first + uint64(i)}
		}
	}
}

// removeLetters drops the i-th range. It avoids copying in the common case of the first range.
func (e *emitter) removeLetters(i int) {
	if i == 0 {
		e.letters[0] = nil
		e.letters = e.letters[1:]
		return
	}
	e.letters = slices.Delete(e.letters, i, i+1)
}

// oldestLetter returns the index of the lowest open dead letter or poison whose event was not carried, or
// noIndex. Positions rise with sequence numbers.
func (e *emitter) oldestLetter() uint64 {
	for _, d := range e.letters {
		for i := range d.letters {
			if l := &d.letters[i]; !l.closed && e.ch.carried.covers(d.first+uint64(i)) == nil {
				return l.position.Index
			}
		}
	}
	return noIndex
}

// Limits of closedLetters. They affect the replicated state and must never change.
const (
	closedChunk = 256
	maxClosed   = 128 * closedChunk
)

// closedLetters remembers recently closed dead letters, so that clients can look up a replay with an unknown
// outcome. When it is full, its oldest chunk is dropped.
type closedLetters struct {
	first  uint64 // number of the first chunk
	chunks [][]closedLetter
	byID   map[[16]byte]*closedLetter
}

// closedLetter is an element of a chunk. Chunks are never reallocated, so byID can point into them.
type closedLetter struct {
	ref      delivery.EmitterRef
	seq      uint64
	position event.Position
	kind     delivery.Kind // Replayed or Discarded
	stamp    int64
}

func newClosedLetters() closedLetters { return closedLetters{byID: map[[16]byte]*closedLetter{}} }

func (x *closedLetters) size() int {
	if len(x.chunks) == 0 {
		return 0
	}
	return (len(x.chunks)-1)*closedChunk + len(x.chunks[len(x.chunks)-1])
}

func (x *closedLetter) id() [16]byte { return letterID(x.ref, x.position) }

// rememberClosed remembers a letter that was resolved.
func (s *state) rememberClosed(l closedLetter) {
	x := &s.closedLetters
	n := len(x.chunks)
	if n == 0 || len(x.chunks[n-1]) == closedChunk {
		x.chunks = append(x.chunks, make([]closedLetter, 0, closedChunk))
		n++
	}
	x.add(n-1, l)
	s.mark(rowKey(tableClosed, x.first+uint64(n-1)))
	if x.size() <= maxClosed {
		return
	}
	for i := range x.chunks[0] {
		if l := &x.chunks[0][i]; x.byID[l.id()] == l {
			delete(x.byID, l.id())
		}
	}
	s.mark(rowKey(tableClosed, x.first))
	x.chunks[0] = nil
	x.chunks = x.chunks[1:]
	x.first++
}

func (x *closedLetters) add(chunk int, l closedLetter) {
	x.chunks[chunk] = append(x.chunks[chunk], l)
	x.byID[l.id()] = &x.chunks[chunk][len(x.chunks[chunk])-1]
}

func (x *closedLetters) appendRow(dst []byte, number uint64) ([]byte, bool) {
	if number < x.first || number-x.first >= uint64(len(x.chunks)) {
		return dst, false
	}
	chunk := x.chunks[number-x.first]
	dst = wire.AppendUint(dst, uint64(len(chunk)))
	for i := range chunk {
		l := &chunk[i]
		dst = wire.AppendUint(wire.AppendUint(wire.AppendUint(dst, l.ref.ChannelIndex), l.ref.EmitterIndex), l.seq)
		dst = wire.AppendUint(wire.AppendUint(dst, l.position.Index), uint64(l.position.Ordinal))
		dst = wire.AppendInt(append(dst, byte(l.kind)), l.stamp)
	}
	return dst, true
}

func (x *closedLetters) readRow(number uint64, r *wire.Reader) {
	if len(x.chunks) == 0 {
		x.first = number
	}
	n := r.Count(7)
	if number != x.first+uint64(len(x.chunks)) || n > closedChunk || n == 0 {
		r.Fail("chunk %d of %d letters", number, n)
		return
	}
	x.chunks = append(x.chunks, make([]closedLetter, 0, closedChunk))
	for range n {
		l := closedLetter{
			ref: delivery.EmitterRef{ChannelIndex: r.Uint(), EmitterIndex: r.Uint()},
			seq: r.Uint(), position: event.Position{Index: r.Uint(), Ordinal: r.Uint32()},
			kind: delivery.Kind(r.Byte()), stamp: r.Int(),
		}
		x.add(len(x.chunks)-1, l)
	}
}
