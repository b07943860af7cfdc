package wal

import (
	"errors"
	"fmt"
	"hash/crc32"

	"penstock/internal/formats"
	"penstock/internal/vfs"
)

// This file tells a torn write from damage. A power cut during an append can leave any subset of the batch's sectors on the
// disk. That batch was never acknowledged, so it can be cut off. But a batch that was synced and went bad later may hold
// acknowledged entries, and must be reported so that it can be repaired (I10).
//
// The obvious rule is to end the log at the first bad checksum. It fails because both cases have a bad checksum, so one
// flipped bit would silently discard every entry after it. The writer therefore leaves more evidence:
//
//   - Each batch starts on a new 4 KiB block, and is synced before the next one is written. So only the last batch can be
//     torn, and tearing it cannot touch an earlier one.
//   - A disk writes a 512-byte sector completely or not at all, and each sector ends in a tag with the segment's generation
//     and the first block of its batch (block.go). A sector that the write did not reach is still zero or, in a recycled
//     file, has an older generation. So a tear leaves sectors missing, but never leaves wrong ones.
//   - The mark, a small file that is updated about once a second, records how far the log was durable (mark.go). Nothing
//     below it can be torn, and neither can anything in a sealed segment, which is one that has a successor.
//
// A bad batch thus counts as torn only if it is in the newest segment, the mark does not cover it, no later batch has left a
// sector, and missing sectors are all that is wrong with it. Everything else is damage. judgeEnd applies this rule.
//
// One case cannot be decided from this disk alone. If the disk loses whole sectors of the last batch after their fsync, and
// before the mark covers them, the result looks exactly like a tear. The node normally gets those entries again from the
// leader. But it is not in doubt, so it and a lagging node can also elect a leader that lacks them, which loses them.

// scanner verifies one segment batch by batch, until it finds the end, a torn batch or damage. It never writes.
type scanner struct {
	file vfs.File
	path string
	hdr  segmentHeader

	// sealedAt is the block at which this segment ends according to the next segment's header, or 0 for the newest
	// segment. Everything below it was synced before the next segment began.
	sealedAt uint32
	// markEnd is the block up to which the mark says that this segment is durable, or 0 if the mark does not apply to it.
	markEnd uint32
	// closed is set if the mark records a clean close at markEnd. Nothing was written after it.
	closed bool

	// noTear is set if the mark itself is unreliable, in which case no batch may be treated as torn.
	noTear error

	win      []byte // raw blocks [winAt, winAt+len/blockSize)
	winAt    uint32
	fileSize int64
}

const scanWindow = 1 << 20

func newScanner(f vfs.File, path string, hdr segmentHeader) (*scanner, error) {
	st, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("wal: %w", err)
	}
	return &scanner{file: f, path: path, hdr: hdr, fileSize: st.Size()}, nil
}

// batch is one whole, verified write batch. raw is valid until the next read.
type batch struct {
	start      uint32
	blocks     uint32
	firstIndex uint64
	bytes      int // record bytes
	raw        []byte
}

func (s *scanner) damage(block uint32, index uint64, kind DamageKind, format string, args ...any) error {
	return &DamageError{
		File:   s.path,
		Offset: int64(block) * blockSize,
		Index:  index,
		Kind:   kind,
		Err:    fmt.Errorf(format, args...),
	}
}

// limit returns the number of the first block that cannot belong to a batch of this segment.
func (s *scanner) limit() uint32 {
	if s.sealedAt > 0 {
		return s.sealedAt
	}
	return s.hdr.blocks
}

// read returns n blocks from block p on, which are valid until the next read. p+n must not exceed limit.
func (s *scanner) read(p, n uint32) ([]byte, error) {
	have := uint32(len(s.win) / blockSize)
	if p < s.winAt || p+n > s.winAt+have {
		want := min(max(n, scanWindow/blockSize), s.limit()-p)
		size := int(want) * blockSize
		if cap(s.win) < size {
			s.win = make([]byte, size)
		}
		s.win, s.winAt = s.win[:size], p

		got, err := readAround(s.file, s.win, int64(p)*blockSize)
		if got < size && !isEOF(err) {
			s.win = s.win[:0]
			return nil, fmt.Errorf("wal: read %s: %w", s.path, err)
		}
		clear(s.win[got:]) // checkSize reports a short file
	}

	off := int(p-s.winAt) * blockSize
	return s.win[off : off+int(n)*blockSize], nil
}

// checkSize reports a short file as damage, because a segment has its full size before it gets its name.
func (s *scanner) checkSize() error {
	if want := int64(s.limit()) * blockSize; s.fileSize < want {
		return s.damage(uint32(s.fileSize/blockSize), s.hdr.start, DamageShort,
			"file has %d bytes, want %d", s.fileSize, want)
	}
	return nil
}

// batchAt returns the batch at block p. ok is false unless all its blocks are valid.
func (s *scanner) batchAt(p uint32) (b batch, ok bool, err error) {
	// A tag stores the first block of its batch in 16 bits, so no batch starts above 0xffff.
	if p >= s.limit() || p > 0xffff {
		return batch{}, false, nil
	}

	raw, err := s.read(p, 1)
	if err != nil {
		return batch{}, false, err
	}

	t := tag{gen: s.hdr.gen, start: uint16(p)}
	first, ok := openBlock(raw, s.hdr.number, t, p)
	if !ok || first.batchBlocks > s.limit()-p || int64(p+first.batchBlocks)*blockSize > s.fileSize {
		return batch{}, false, nil
	}

	n := first.batchBlocks
	if raw, err = s.read(p, n); err != nil {
		return batch{}, false, err
	}

	// Sectors reach the disk in any order, so a valid first block says nothing about the others.
	b = batch{start: p, blocks: n, firstIndex: first.firstIndex, raw: raw}
	for i := range n {
		h, ok := openBlock(raw[int(i)*blockSize:][:blockSize], s.hdr.number, t, p+i)
		if !ok || h.batchBlocks != n || h.firstIndex != first.firstIndex || (i < n-1 && h.used != blockData) {
			return batch{}, false, nil
		}
		b.bytes += int(h.used)
	}

	return b, true, nil
}

// records verifies each record of the batch and calls visit with its position within the batch.
func (b *batch) records(visit func(h *recordHeader, pos int) error) error {
	index := b.firstIndex
	for pos := 0; pos < b.bytes; index++ {
		if b.bytes-pos < recordHeaderSize {
			return fmt.Errorf("%d bytes left over", b.bytes-pos)
		}

		var hb [recordHeaderSize]byte
		gather(hb[:], b.raw, pos)
		var h recordHeader
		if err := h.decode(&hb); err != nil {
			return err
		}

		if h.index != index || h.size() > b.bytes-pos {
			return fmt.Errorf("record of index %d and %d bytes, want index %d", h.index, h.size(), index)
		}
		if !h.hole() && crcSpan(b.raw, pos+recordHeaderSize, h.payload()) != h.payloadCRC {
			return errPayloadCRC
		}

		if err := visit(&h, pos); err != nil {
			return err
		}
		pos += h.size()
	}
	return nil
}

// crcSpan returns the CRC of n record bytes from pos on, without copying them.
func crcSpan(raw []byte, pos, n int) uint32 {
	var c uint32
	for n > 0 {
		at, space := posRaw(pos)
		k := min(space, n)
		c = crc32.Update(c, castagnoli, raw[at:at+k])
		pos, n = pos+k, n-k
	}
	return c
}

// tailState classifies the bytes at the start of the next batch.
type tailState struct {
	torn       bool
	tornBlocks uint32 // how far the torn batch reached
}

// judgeEnd classifies block p of the newest segment, where no valid batch starts, as a clean end, a torn batch or damage
// (docs/internals/design/replication.md#torn-writes-and-damage).
//
// The end is clean if every sector from p on is zero or of an older generation. It is torn if the only other sectors
// belong to the batch that starts at p, and every fully written block of that batch is valid. Damage is returned as an
// error.
func (s *scanner) judgeEnd(p uint32, index uint64) (tailState, error) {
	// The mark says that this batch was synced, so it may have been acknowledged, whatever it looks like now.
	if p < s.markEnd {
		return tailState{}, s.badBatch(p, index, s.kindBehind(p))
	}

	var v tailState
	var batchBlocks uint32 // the batch's length, once a valid block reveals it
	want := tag{gen: s.hdr.gen, start: uint16(p)}

	// Read to the end of the file, because a gap proves nothing: a later batch may lie beyond any number of lost blocks.
	for block := p; block < s.hdr.blocks; block++ {
		raw, err := s.read(block, 1)
		if err != nil {
			return tailState{}, err
		}

		current := 0
		for sec := range uint32(sectorsPerBlock) {
			t, state := readTag(raw[sec*sectorSize:], s.hdr.gen, block*sectorsPerBlock+sec)

			// A sector is written atomically, so a power cut cannot produce an invalid tag.
			if state == sectorBad {
				return tailState{}, s.damage(block, index, DamageStray, "sector %d has an invalid tag", sec)
			}

			// A later batch is written only after this one has been synced, so this one was complete once.
			if state == sectorCurrent && t != want {
				return tailState{}, s.damage(p, index, DamageBlock, "bad, though a later batch starts at block %d", t.start)
			}
			if state == sectorCurrent {
				current++
			}
		}

		// A block with missing sectors is what a tear leaves behind, and its checksum is expected to be wrong.
		if current > 0 {
			v = tailState{torn: true, tornBlocks: block + 1 - p}
		}
		if current < sectorsPerBlock {
			continue
		}

		// All sectors of this block were written, so a power cut cannot explain a wrong checksum.
		h, ok := openBlock(raw, s.hdr.number, want, block)
		if !ok || (batchBlocks != 0 && h.batchBlocks != batchBlocks) {
			return tailState{}, s.damage(block, index, DamageBlock, "all sectors are current, the block is not good")
		}
		batchBlocks = h.batchBlocks
	}

	// An interrupted write covers less than its batch. It cannot reach beyond the batch, or leave all of its blocks valid.
	if batchBlocks != 0 && v.tornBlocks > batchBlocks {
		return tailState{}, s.damage(p+batchBlocks, index, DamageStray, "written past the end of its batch of %d blocks", batchBlocks)
	}
	if v.torn && s.wholeBatch(p, v.tornBlocks, batchBlocks) {
		return tailState{}, s.damage(p, index, DamageBlock, "every block is good, the batch is not")
	}

	// The unreadable part of the mark may have covered this batch, so cutting it off could lose acknowledged entries.
	if v.torn && s.noTear != nil {
		return tailState{}, s.damage(p, index, DamageMark, "looks torn, but the mark cannot confirm it: %w", s.noTear)
	}

	return v, nil
}

// kindBehind returns DamageBlock if the bad batch at p, which the mark covers, is corrupt, and DamageBehind if it is missing.
func (s *scanner) kindBehind(p uint32) DamageKind {
	raw, err := s.read(p, 1)
	if err != nil {
		return DamageBehind
	}

	for sec := range uint32(sectorsPerBlock) {
		if _, state := readTag(raw[sec*sectorSize:], s.hdr.gen, p*sectorsPerBlock+sec); state == sectorCurrent {
			return DamageBlock
		}
	}
	return DamageBehind
}

// wholeBatch reports whether each block of the batch is valid by itself. If so, the write was not torn, and batchAt
// failed because the blocks contradict each other.
func (s *scanner) wholeBatch(p, reached, batchBlocks uint32) bool {
	if batchBlocks == 0 || reached != batchBlocks {
		return false
	}

	t := tag{gen: s.hdr.gen, start: uint16(p)}
	for b := p; b < p+batchBlocks; b++ {
		raw, err := s.read(b, 1)
		if err != nil {
			return false
		}
		if _, ok := openBlock(raw, s.hdr.number, t, b); !ok {
			return false
		}
	}
	return true
}

// badBatch returns the damage for a batch that cannot be torn. The error points at its first invalid block.
func (s *scanner) badBatch(p uint32, index uint64, kind DamageKind) error {
	t := tag{gen: s.hdr.gen, start: uint16(p)}
	for b := p; b < s.limit(); b++ {
		raw, err := s.read(b, 1)
		if err != nil {
			return err
		}

		h, ok := openBlock(raw, s.hdr.number, t, b)
		if !ok {
			return s.damage(b, index, kind, "this block of the batch at block %d is not good", p)
		}
		if b+1 >= p+h.batchBlocks {
			break
		}
	}

	return s.damage(p, index, kind, "the batch is not good")
}

// found is the result of a full scan of a segment.
type found struct {
	offsets  []uint32 // as segment.offsets
	n        int
	end      uint32
	lastTerm uint64
	torn     tailState

	// Only after salvage.
	damage  []Damage
	unsound bool   // the file must be rewritten
	open    bool   // entries may be lost after the last one found
	closed  uint32 // if not 0, the block where the segment is known to end
}

// errStop ends a batch's walk at the first dead record.
var errStop = errors.New("stop")

// scan verifies the segment and collects its entries. liveEnd is the first index of the next segment, or 0 if there is none.
// Records from liveEnd on are dead: a truncation has removed them by starting the next segment at that index.
func (s *scanner) scan(liveEnd uint64) (found, error) {
	out := found{lastTerm: s.hdr.prevTerm}
	if err := s.checkSize(); err != nil {
		return out, err
	}

	index, p := s.hdr.start, uint32(1)
	for {
		out.end = p
		if s.sealedAt > 0 && (p >= s.sealedAt || (liveEnd > 0 && index >= liveEnd)) {
			out.end = s.sealedAt
			return out, s.checkSealed(index, liveEnd)
		}

		// After a clean close the mark has the exact end, which saves reading the rest of the file.
		if s.closed && p == s.markEnd {
			return out, nil
		}

		b, ok, err := s.batchAt(p)
		if err != nil {
			return out, err
		}

		// Only the newest segment can end in a torn write.
		if !ok && s.sealedAt > 0 {
			return out, s.badBatch(p, index, DamageBlock)
		}
		if !ok {
			out.torn, err = s.judgeEnd(p, index)
			return out, err
		}

		// A complete batch is kept even above the mark, because it may have been acknowledged. If it was not, it is an
		// ordinary uncommitted entry, which Raft will commit or replace.
		if err := s.collect(&out, &b, index, liveEnd); err != nil {
			return out, err
		}
		index = s.hdr.start + uint64(out.n)
		p += b.blocks
	}
}

// collect adds the live records of one batch to out.
func (s *scanner) collect(out *found, b *batch, index, liveEnd uint64) error {
	if b.firstIndex != index {
		return s.damage(b.start, index, DamageRecord, "batch starts at index %d", b.firstIndex)
	}

	// The last offset marks the end of the previous batch rather than a record. It is added again below, for this batch.
	if len(out.offsets) > 0 {
		out.offsets = out.offsets[:len(out.offsets)-1]
	}

	at := int(b.start) * blockData
	end := at + b.bytes
	err := b.records(func(h *recordHeader, pos int) error {
		if liveEnd > 0 && h.index >= liveEnd {
			end = at + pos
			return errStop
		}
		if h.hole() {
			return errHole
		}

		out.offsets = append(out.offsets, uint32(at+pos))
		out.n++
		out.lastTerm = h.term
		return nil
	})
	out.offsets = append(out.offsets, uint32(end))

	switch {
	case err == nil || errors.Is(err, errStop):
		return nil
	case errors.Is(err, formats.ErrOtherVersion):
		return fmt.Errorf("%s: %w", s.path, err)
	case errors.Is(err, errHole):
		return s.damage(b.start, s.hdr.start+uint64(out.n), DamageHole, "%w", err)
	case errors.Is(err, errPayloadCRC):
		return s.damage(b.start, s.hdr.start+uint64(out.n), DamagePayload, "batch at block %d: %w", b.start, err)
	}
	return s.damage(b.start, s.hdr.start+uint64(out.n), DamageRecord, "batch at block %d: %w", b.start, err)
}

// checkSealed checks that there is no gap before the next segment. An overlap is allowed.
func (s *scanner) checkSealed(index, liveEnd uint64) error {
	if index < liveEnd {
		return s.damage(s.sealedAt, index, DamageConflict, "segment ends before index %d, where the next one starts", liveEnd)
	}
	return nil
}
