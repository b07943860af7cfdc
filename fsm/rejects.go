package fsm

import (
	"bytes"
	"slices"

	"penstock/fsm/internal/wire"
)

// EntryRejects lists the duplicates and rejected requests of one entry. The zero value rejects nothing.
type EntryRejects struct {
	rejected []uint32 // rejected request commands of the entry, counted from 0, ascending
	bits     []byte   // by ordinal, without trailing zero bytes
}

// Request reports whether the entry's i-th request command, counted from 0, was rejected as a whole.
func (r *EntryRejects) Request(i int) bool {
	for _, n := range r.rejected {
		if int(n) == i {
			return true
		}
	}
	return false
}

// Event reports whether the event with this ordinal is a duplicate or part of a rejected request.
func (r *EntryRejects) Event(ordinal uint32) bool {
	i := int(ordinal / 8)
	return i < len(r.bits) && r.bits[i]>>(ordinal%8)&1 == 1
}

func (r *EntryRejects) set(ordinal uint32) {
	for int(ordinal/8) >= len(r.bits) {
		r.bits = append(r.bits, 0)
	}
	r.bits[ordinal/8] |= 1 << (ordinal % 8)
}

func (r *EntryRejects) rejectRequest(request int, first, count uint32) {
	r.rejected = append(r.rejected, uint32(request))
	for i := range count {
		r.set(first + i)
	}
}

// reject returns the entry's record of rejected events, creating it if necessary.
func (s *state) reject() *EntryRejects {
	at := &s.entry
	if at.rejects == nil {
		at.rejects = &EntryRejects{}
		s.rejects[at.index] = at.rejects
		s.rejectIndexes = append(s.rejectIndexes, at.index)
		s.markDirty(rowKey(tableRejects, at.index))
	}
	return at.rejects
}

// appendRejects encodes the rejected events of an entry.
//
//	key    index
//	value  count n, { request n }, bitmap s
func appendRejects(dst []byte, s *state, id rowID) ([]byte, bool) {
	er := s.rejects[id.nums[0]]
	if er == nil {
		return dst, false
	}

	dst = wire.AppendUint(dst, uint64(len(er.rejected)))
	for _, n := range er.rejected {
		dst = wire.AppendUint(dst, uint64(n))
	}
	return wire.AppendBytes(dst, er.bits), true
}

func readRejects(s *state, id rowID, r *wire.Reader) {
	er := &EntryRejects{}
	for range r.Count(1) {
		er.rejected = append(er.rejected, r.Uint32())
	}
	er.bits = bytes.Clone(r.Bytes())

	s.rejects[id.nums[0]] = er
	s.rejectIndexes = append(s.rejectIndexes, id.nums[0])
}

// Rejects returns an entry's rejected events. It returns false if it has none or is below the horizon.
func (m *Machine) Rejects(index uint64) (EntryRejects, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	r := m.mu.rejects[index]
	if r == nil {
		return EntryRejects{}, false
	}
	return EntryRejects{rejected: slices.Clone(r.rejected), bits: slices.Clone(r.bits)}, true
}
