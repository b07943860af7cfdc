package fsm

import (
	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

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
	kind     delivery.Kind // Replayed, Discarded or Filtered
	stamp    int64
}

func newClosedLetters() closedLetters { return closedLetters{byID: map[[16]byte]*closedLetter{}} }

func (x *closedLetters) size() int {
	if len(x.chunks) == 0 {
		return 0
	}
	return (len(x.chunks)-1)*closedChunk + len(x.chunks[len(x.chunks)-1])
}

// rememberClosed remembers a letter that was resolved.
func (s *state) rememberClosed(l closedLetter) {
	x := &s.closedLetters
	n := len(x.chunks)
	if n == 0 || len(x.chunks[n-1]) == closedChunk {
		x.chunks = append(x.chunks, make([]closedLetter, 0, closedChunk))
		n++
	}
	chunk := append(x.chunks[n-1], l)
	x.chunks[n-1] = chunk
	s.indexClosed(&chunk[len(chunk)-1])
	s.markDirty(rowKey(tableClosed, x.first+uint64(n-1)))

	if x.size() <= maxClosed {
		return
	}

	// Drop the oldest chunk.
	for i := range x.chunks[0] {
		l := &x.chunks[0][i]
		if id := s.letterID(l.ref, l.position); x.byID[id] == l {
			delete(x.byID, id)
		}
	}
	s.markDirty(rowKey(tableClosed, x.first))
	x.chunks[0] = nil
	x.chunks = x.chunks[1:]
	x.first++
}

// indexClosed adds an element of a chunk to the index by id.
func (s *state) indexClosed(l *closedLetter) {
	s.closedLetters.byID[s.letterID(l.ref, l.position)] = l
}

// appendClosed encodes a chunk of closed letters.
//
//	key    chunk
//	value  count n, { channel n, emitter n, seq n, index n, ordinal n, outcome kind 1, stamp z }
func appendClosed(dst []byte, s *state, id rowID) ([]byte, bool) {
	x, number := &s.closedLetters, id.nums[0]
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

func readClosed(s *state, id rowID, r *wire.Reader) {
	x, number := &s.closedLetters, id.nums[0]
	if len(x.chunks) == 0 {
		x.first = number
	}

	n := r.Count(7)
	if number != x.first+uint64(len(x.chunks)) || n > closedChunk || n == 0 {
		r.Fail("chunk %d of %d letters", number, n)
		return
	}

	chunk := make([]closedLetter, 0, closedChunk)
	for range n {
		chunk = append(chunk, closedLetter{
			ref:      delivery.EmitterRef{ChannelIndex: r.Uint(), EmitterIndex: r.Uint()},
			seq:      r.Uint(),
			position: event.Position{Index: r.Uint(), Ordinal: r.Uint32()},
			kind:     delivery.Kind(r.Byte()),
			stamp:    r.Int(),
		})
	}
	x.chunks = append(x.chunks, chunk)
}

// LetterLookup is the result of FindLetter. If neither Open nor Closed is set, the id is unknown or was
// closed too long ago.
type LetterLookup struct {
	Open   bool
	Letter FailedDelivery // if Open
	InJob  bool           // if Open: a job has yet to pass it, which keeps other replays away
	Closed bool
	Result delivery.Kind // if Closed: Replayed, Discarded or Filtered
	At     int64         // if Closed: the stamp

	// If Closed, these fields identify the delivery.
	delivery.EmitterRef
	Seq      uint64
	Position event.Position
}

// FindLetter looks up a dead letter by id, for example after a replay with an unknown outcome.
func (m *Machine) FindLetter(id string) LetterLookup {
	key, ok := parseLetterID(id)
	if !ok {
		return LetterLookup{}
	}

	m.mu.RLock()
	defer m.mu.RUnlock()

	if ref, ok := m.mu.open[key]; ok {
		l, ok := m.mu.deadLetterOf(ref.e, ref.seq)
		job := m.mu.jobOverLetters(ref.e.ref(), func(j *Job) bool { return j.hasAhead(ref.seq) })
		return LetterLookup{Open: ok, Letter: l, InJob: job != nil}
	}

	if l := m.mu.closedLetters.byID[key]; l != nil {
		return LetterLookup{
			Closed:     true,
			Result:     l.kind,
			At:         l.stamp,
			EmitterRef: l.ref,
			Seq:        l.seq,
			Position:   l.position,
		}
	}
	return LetterLookup{}
}
