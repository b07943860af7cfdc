package fsm

import "math/bits"

// resolve adds seq, which must not be resolved. Blocks that changed go through s.markDirty.
func (s *state) resolve(e *emitter, seq uint64) {
	r := &e.resolvedSet
	if seq != r.low+1 {
		n := seq / blockBits
		b := r.blocks[n]
		if b == nil {
			b = &block{row: rowKey(tableResolved, e.ch.index, e.index, n)}
			r.blocks[n] = b
		}

		b.words[seq%blockBits/64] |= 1 << (seq % 64)
		r.count++
		s.markDirty(b.row)
		return
	}

	r.low = seq
	if r.count > 0 {
		s.absorb(e)
	}
}

// resolveEach resolves the unresolved deliveries in first..last, calls each for them, and counts them.
func (s *state) resolveEach(e *emitter, first, last uint64, each func(seq uint64)) (n uint64) {
	for seq := first; seq <= last; seq++ {
		if e.has(seq) {
			continue
		}
		s.resolve(e, seq)
		n++
		each(seq)
	}
	return n
}

// resolveAll is resolveEach without the callback, 64 deliveries at a time. first must be above low.
func (s *state) resolveAll(e *emitter, first, last uint64) (n uint64) {
	r := &e.resolvedSet
	if first > last {
		return 0
	}

	// If there is a gap after the low-water mark, the range can only be recorded as bits.
	if first > r.low+1 {
		s.eachWord(e, first, last, true, func(word *uint64, mask uint64) {
			added := uint64(bits.OnesCount64(mask &^ *word))
			*word |= mask
			r.count += added
			n += added
		})
		return n
	}

	// Otherwise the mark moves over the range. Clear the bits within it, and don't count those deliveries again.
	n = last - r.low
	if r.count > 0 {
		s.eachWord(e, first, last, false, func(word *uint64, mask uint64) {
			set := uint64(bits.OnesCount64(mask & *word))
			*word &^= mask
			r.count -= set
			n -= set
		})
	}

	r.low = last
	s.absorb(e)
	return n
}

// eachWord calls f with each word overlapping first..last and the mask of the overlap. It skips missing
// blocks unless create is set. It marks the blocks that it visits, and drops empty ones.
func (s *state) eachWord(e *emitter, first, last uint64, create bool, f func(word *uint64, mask uint64)) {
	r := &e.resolvedSet
	for n := first / blockBits; n <= last/blockBits; n++ {
		b := r.blocks[n]
		if b == nil && !create {
			continue
		}
		if b == nil {
			b = &block{row: rowKey(tableResolved, e.ch.index, e.index, n)}
			r.blocks[n] = b
		}

		for at, to := max(first, n*blockBits), min(last, n*blockBits+blockBits-1); at <= to; at = at/64*64 + 64 {
			mask := ^uint64(0) << (at % 64)
			if end := at/64*64 + 63; end > to {
				mask &= ^uint64(0) >> (end - to)
			}
			f(&b.words[at%blockBits/64], mask)
		}

		s.markDirty(b.row)
		if b.empty() {
			delete(r.blocks, n)
		}
	}
}

// absorb moves low over the bits that follow it, and drops the blocks that are used up.
func (s *state) absorb(e *emitter) {
	r := &e.resolvedSet
	for r.count > 0 {
		seq := r.low + 1
		b := r.blocks[seq/blockBits]
		if b == nil {
			return
		}

		if b.full() { // then seq is its first
			r.count -= blockBits
			r.low += blockBits
			s.markDirty(b.row)
			delete(r.blocks, seq/blockBits)
			continue
		}

		word := &b.words[seq%blockBits/64]
		run := uint64(bits.TrailingZeros64(^(*word >> (seq % 64)))) // 64 at most: then the word is full, and seq its first
		if run == 0 {
			return
		}

		*word &^= ^uint64(0) >> (64 - run) << (seq % 64)
		r.count -= run
		r.low += run
		s.markDirty(b.row)
		if b.empty() {
			delete(r.blocks, seq/blockBits)
		}
	}
}
