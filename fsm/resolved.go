package fsm

import (
	"math/bits"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

const blockBits = 4096

// block is a bitmap of blockBits consecutive deliveries. A set bit means resolved.
type block struct {
	words [blockBits / 64]uint64
	row   string
}

// resolvedSet is the set of resolved deliveries of one emitter: all up to low, and those above it whose bit is set.
// Deliveries resolved in order never get a bit, so that an emitter without retries holds no blocks.
//
// Invariants: low+1 is not resolved; no bit at or below low is set; count is the number of bits set.
type resolvedSet struct {
	low    uint64
	count  uint64
	blocks map[uint64]*block // by seq / blockBits
}

func (r *resolvedSet) has(seq uint64) bool {
	if seq <= r.low {
		return true
	}
	b := r.blocks[seq/blockBits]
	return b != nil && b.words[seq%blockBits/64]>>(seq%64)&1 == 1
}

// hasAll reports whether all of first..last are resolved.
func (r *resolvedSet) hasAll(first, last uint64) bool {
	if last <= r.low {
		return true
	}
	if len(r.blocks) == 0 {
		return false
	}

	for seq := max(first, r.low+1); seq <= last; seq++ {
		if !r.has(seq) {
			return false
		}
	}
	return true
}

func (b *block) empty() bool {
	var all uint64
	for _, w := range b.words {
		all |= w
	}
	return all == 0
}

func (b *block) full() bool {
	for _, w := range &b.words {
		if ^w != 0 {
			return false
		}
	}
	return true
}

func (b *block) ones() (n uint64) {
	for _, w := range b.words {
		n += uint64(bits.OnesCount64(w))
	}
	return n
}

// word returns the bits of seq and of the later deliveries in the same word, with seq as bit 0.
func (r *resolvedSet) word(seq uint64) uint64 {
	b := r.blocks[seq/blockBits]
	if b == nil {
		return 0
	}
	return b.words[seq%blockBits/64] >> (seq % 64)
}

// nextUnresolved returns the first unresolved delivery in first..last, or last+1.
func (r *resolvedSet) nextUnresolved(first, last uint64) uint64 {
	for seq := max(first, r.low+1); seq <= last; {
		if seq%blockBits == 0 {
			if b := r.blocks[seq/blockBits]; b != nil && b.full() {
				seq += blockBits
				continue
			}
		}

		run := bits.TrailingZeros64(^r.word(seq))
		if run == 0 {
			return seq
		}
		seq += uint64(run)
	}
	return last + 1
}

// countUnresolved counts the unresolved deliveries in first..last. Requires low < first <= last.
func (r *resolvedSet) countUnresolved(first, last uint64) uint64 {
	n := last - first + 1
	for number, b := range r.blocks {
		from, to := max(first, number*blockBits), min(last, number*blockBits+blockBits-1)
		if to+1-from == blockBits {
			n -= b.ones()
			continue
		}
		for seq := from; seq <= to; seq++ {
			n -= r.word(seq) & 1
		}
	}
	return n
}

// appendResolved encodes a block of the resolved set.
//
//	key    channel, emitter, block
//	value  64 words of 8 bytes little-endian: bit i is seq block*4096+i
func appendResolved(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	b := e.blocks[id.nums[2]]
	if b == nil {
		return dst, false
	}
	return b.append(dst), true
}

func (b *block) append(dst []byte) []byte {
	for _, w := range b.words {
		dst = wire.AppendWord(dst, w)
	}
	return dst
}

func readBitmap(id rowID, r *wire.Reader) *block {
	b := &block{row: id.row}
	for i := range b.words {
		b.words[i] = r.Word()
	}
	return b
}

func readResolved(_ *state, e *emitter, id rowID, r *wire.Reader) {
	b := readBitmap(id, r)
	e.blocks[id.nums[2]] = b
	e.count += b.ones()
}

func markResolvedDirty(s *state, e *emitter, _ table) {
	for _, b := range e.blocks {
		s.markDirty(b.row)
	}
}

// Resolved reports whether a delivery is delivered, filtered, dead, poison, lost or discarded. It is also true for an
// unknown emitter, and for events before the emitter's start.
func (m *Machine) Resolved(ref delivery.EmitterRef, seq uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	return e == nil || e.has(seq)
}

// AllResolved reports whether Resolved is true for all of first..last.
func (m *Machine) AllResolved(ref delivery.EmitterRef, first, last uint64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	return e == nil || e.hasAll(first, last)
}

// NextUnresolved returns the first sequence number in first..last for which Resolved is false, or last+1.
func (m *Machine) NextUnresolved(ref delivery.EmitterRef, first, last uint64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if e := m.mu.emitter(ref); e != nil {
		return e.nextUnresolved(first, last)
	}
	return last + 1
}

// ResolvedOf returns the resolved sequence numbers in first..last, ascending. See Resolved.
func (m *Machine) ResolvedOf(ref delivery.EmitterRef, first, last uint64) (all []uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return resolvedOf(m.mu.emitter(ref), first, last)
}

func resolvedOf(e *emitter, first, last uint64) (all []uint64) {
	if e != nil && e.low < first && e.count == 0 {
		return nil
	}

	for seq := first; seq <= last; seq++ {
		if e == nil || e.has(seq) {
			all = append(all, seq)
		}
	}
	return all
}
