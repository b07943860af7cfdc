package wal

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"testing"
	"time"
	"unsafe"

	"penstock/internal/formats"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// packed lays out fields as the diagrams of docs/internals/format/wal.md do.
func packed(fields ...any) (b []byte) {
	for _, f := range fields {
		var err error
		if b, err = binary.Append(b, le, f); err != nil {
			panic(err)
		}
	}
	return b
}

// withCRC puts the checksum of b in front of it.
func withCRC(b []byte) []byte { return packed(crcOf(b), b) }

// preamble returns the first 16 bytes of a file, which mean the same in every version.
func preamble(magic string, version uint32) []byte {
	b := packed([]byte(magic), version)
	return packed(b, crcOf(b))
}

// usedBuffer returns blocks of garbage, which stands for the remains of an earlier write.
func usedBuffer(blocks int) []byte { return bytes.Repeat([]byte{0xee}, blocks*blockSize) }

// encoded returns the block of a mark or a segment header. It starts from garbage, to expose bytes that encode doesn't set.
func encoded(x interface{ encode([]byte) }) []byte {
	raw := usedBuffer(1)
	x.encode(raw)
	return raw
}

// The fields have different values, so that two swapped fields change the bytes.
var (
	someCopy   = headerCopy{start: 21, prevTerm: 22, prev: 23, prevGen: 24, prevEnd: 25}
	copyBytes  = packed([]uint64{21, 22, 23}, []uint32{24, 25})
	someMark   = mark{seq: 2, first: 3, newest: 4, gen: 5, end: 6, lastIndex: 7, lastTerm: 8, at: 9, head: someCopy, closed: true}
	someHeader = segmentHeader{
		kind:     kindCut,
		number:   11,
		gen:      12,
		blocks:   2,
		start:    14,
		prevTerm: 15,
		prev:     10,
		prevGen:  17,
		prevEnd:  18,
		created:  19,
		prevCopy: someCopy,
	}
)

// The mark is the small file that records how far the log is durable. Its encoding must match
// docs/internals/format/wal.md. The numbers are the field values of someMark.
func TestAMarkHasTheDocumentedBytes(t *testing.T) {
	// The copy of the newest segment's header is optional.
	for head, headBytes := range map[headerCopy][]byte{{}: nil, someCopy: withCRC(packed(uint32(0), copyBytes))} {
		m := someMark
		m.head = head

		fields := packed(
			uint32(1),               // flags: closed
			[]uint64{2, 3, 4},       // sequence, first segment, newest segment
			[]uint32{5, 6},          // generation, end block
			[]uint64{7, 8, 9, 0, 0}, // last index, last term, time, unused
		)
		want := make([]byte, blockSize)
		copy(want, packed(preamble("PENSTMRK", formatVersion), withCRC(fields), headBytes))
		require.Equal(t, want, encoded(&m))

		var back mark
		require.NoError(t, back.decode(want))
		require.Equal(t, m, back)
	}
}

// The expected bytes are built by hand from docs/internals/format/wal.md, with the field values of someHeader.
func TestASegmentHeaderHasTheDocumentedBytes(t *testing.T) {
	const fieldsAt = 20 // after the preamble and the checksum
	want := make([]byte, blockSize)
	copy(want[fieldsAt:], packed(
		uint32(7),            // kind: cut
		uint64(11),           // segment number
		[]uint32{12, 2},      // generation, blocks
		[]uint64{14, 15, 10}, // start index, previous term, previous segment
		[]uint32{17, 18},     // the previous segment's generation and end
		uint64(19),           // creation time
		copyBytes,
	))
	putTags(want, tag{gen: 12}, 0)
	want = packed(preamble("PENSTWAL", formatVersion), withCRC(want[fieldsAt:]))

	require.Equal(t, want, encoded(&someHeader))

	var back segmentHeader
	require.NoError(t, back.decode(want))
	require.Equal(t, someHeader, back)
}

// Two entries are encoded at block 7 of someHeader's segment (number 11, generation 12), and compared with bytes built
// by hand from docs/internals/format/wal.md. The encoder's buffers start dirty, to expose any byte that it fails to
// set.
func TestABatchHasTheDocumentedBytesAndNothingOfTheBatchBefore(t *testing.T) {
	first := entry(14, term3, 8000)
	second := &raft.Log{Index: 15, Term: 4, Type: raft.LogNoop, Data: []byte("a"), Extensions: []byte("bc"), AppendedAt: time.Unix(5, 6)}

	// A record header has the payload's checksum, {type, flags, group}, {data length, extensions length, nanoseconds}
	// and {index, term, seconds}. Zeros pad the last block.
	records := packed(
		withCRC(packed(crcOf(first.Data), []byte{1, 0, 0, 0}, []uint32{8000, 0, 0}, []uint64{14, 3, 0})), first.Data,
		withCRC(packed(crcOf([]byte("abc")), []byte{2, 1, 0, 0}, []uint32{1, 2, 6}, []uint64{15, 4, 5})), []byte("abc"),
		make([]byte, blockData))

	// The 8,099 record bytes take blocks 7 to 9. No record begins in block 8, which 0xffff stands for.
	var want []byte
	for i, c := range []struct{ used, firstRecord uint16 }{{4000, 0}, {4000, 0xffff}, {99, 48}} {
		var block []byte
		content := packed(
			uint32(0),    // room for the checksum
			[]byte{1, 0}, // type, flags
			c.used,
			[]uint64{11, 14}, // segment, first index
			uint32(3),        // blocks in the batch
			c.firstRecord,
			uint16(2), // records in the batch
			records[i*4000:][:4000],
		)
		for sector := range slices.Chunk(content, 504) {
			block = packed(block, sector, uint64(0)) // room for the tag
		}
		putTags(block, tag{gen: 12, start: 7}, uint32(7+i))
		want = append(want, withCRC(block[4:])...)
	}

	e := encoder{buf: usedBuffer(3), header: [recordHeaderSize]byte(usedBuffer(1))}
	got, offsets := e.encode(&someHeader, 7, []*raft.Log{first, second})
	require.Equal(t, want, got)
	require.Equal(t, []uint32{28000, 36048, 36099}, offsets, "the start of each record and the end, at 4,000 bytes per block")
}

func TestAWriterReusesItsAlignedBufferUnlessItIsHuge(t *testing.T) {
	var e encoder
	for _, size := range []int{blockSize, maxKeptBuffer, maxKeptBuffer + blockSize} {
		first, second := &e.buffer(size)[0], &e.buffer(size)[0]
		require.Zero(t, uintptr(unsafe.Pointer(first))%blockSize, "the buffer is aligned to a block")

		reused := first == second
		require.Equal(t, size <= maxKeptBuffer, reused, "buffer of %d bytes", size)
	}
}

// Corruption in a header or in the mark (the file that records the log's durable end) must fail a checksum. Even in the
// version field, it must not pass for a later release's format.
func TestAChangedByteOfAHeaderOrAMarkIsDamageAndNeverANewerFormat(t *testing.T) {
	var record [recordHeaderSize]byte
	new(recordHeader).encode(&record)

	for what, c := range map[string]struct {
		raw    []byte
		decode func([]byte) error
	}{
		"mark":    {encoded(&someMark)[:markEndByte], new(mark).decode},
		"segment": {encoded(&someHeader), new(segmentHeader).decode},
		"record":  {record[:], func(b []byte) error { return new(recordHeader).decode((*[recordHeaderSize]byte)(b)) }},
	} {
		require.NoError(t, c.decode(c.raw), what)

		for at := range min(len(c.raw), sectorSize) {
			c.raw[at] ^= 2
			err := c.decode(c.raw)
			require.Error(t, err, "%s, byte %d", what, at)
			require.NotErrorIs(t, err, formats.ErrOtherVersion, "%s, byte %d", what, at)
			c.raw[at] ^= 2
		}
	}
}

// Each case edits the header of a segment or of the mark file, and fixes its checksum. What a later release could have
// written gives formats.ErrOtherVersion, and anything else is damage.
func TestWithRightChecksumsOnlyAHigherVersionOrAnUnknownFlagIsTooNew(t *testing.T) {
	lay := newTwoSegmentLayout(t)
	segment := segmentName(2)
	checksumEnd := map[string]int{markName: markUsed, segment: blockSize}

	for what, c := range map[string]struct {
		file   string
		change func([]byte)
		tooNew bool
	}{
		"newer mark":           {file: markName, change: func(b []byte) { copy(b, preamble(markMagic, formatVersion+1)) }, tooNew: true},
		"unknown mark flag":    {file: markName, change: func(b []byte) { b[20] |= 2 }, tooNew: true},
		"newer segment":        {file: segment, change: func(b []byte) { copy(b, preamble(segmentMagic, formatVersion+1)) }, tooNew: true},
		"unknown segment flag": {file: segment, change: func(b []byte) { b[21] = 1 }, tooNew: true},
		"reserved byte in use": {file: segment, change: func(b []byte) { b[23] = 1 }, tooNew: true},
		"version 0":            {file: segment, change: func(b []byte) { copy(b, preamble(segmentMagic, 0)) }},
		"wrong magic":          {file: segment, change: func(b []byte) { copy(b, preamble(markMagic, formatVersion)) }},
		"old tags":             {file: segment, change: func(b []byte) { putTags(b, tag{gen: 1}, 0) }},
		"tags of a batch":      {file: segment, change: func(b []byte) { putTags(b, tag{gen: 2, start: 1}, 0) }},
	} {
		img := lay.files.with(c.file, func(b []byte) []byte {
			c.change(b)
			le.PutUint32(b[16:], crcOf(b[20:checksumEnd[c.file]])) // keeps the checksum right
			return b
		})

		if !c.tooNew {
			requireOpenReportsDamage(t, img, DamageHeader, what)
			continue
		}

		_, err := img.loadTolerant()
		require.ErrorIs(t, err, formats.ErrOtherVersion, what)

		walked, err := walkAll(t, img)
		require.ErrorIs(t, err, formats.ErrOtherVersion, what)
		require.Empty(t, walked, what)
	}
}

// A record header is invalid if data and extensions together exceed MaxEntryBytes, if its type is stored as zero (255
// plus one), or if it stands for a lost entry (a hole) and yet has content.
func TestARecordHeaderNeedsATypeAndASizeWithinTheLimit(t *testing.T) {
	for h, want := range map[recordHeader]error{
		{dataLen: MaxEntryBytes - 1, extLen: 1}: nil,
		{dataLen: MaxEntryBytes, extLen: 1}:     errRecordField,
		{typ: math.MaxUint8}:                    errRecordField,
		{flags: recordHole, extLen: 1}:          errRecordField,
	} {
		var b [recordHeaderSize]byte
		h.encode(&b)
		require.Equal(t, want, new(recordHeader).decode(&b), "%+v", h)
	}
}

// The mark file records the log's durable end in two slots, which are written in turn. readMark returns the newer valid
// one, reports a bad slot, and fails only if both are bad.
func TestTheValidMarkSlotWithTheHigherSequenceCounts(t *testing.T) {
	slot := func(seq uint64) []byte { return encoded(&mark{seq: seq}) }

	// Even sequence numbers belong in the first slot, and odd ones in the second.
	for what, c := range map[string]struct {
		file          []byte
		seq           uint64
		badSlot, lost bool
	}{
		"first newer":      {file: packed(slot(4), slot(3)), seq: 4},
		"second newer":     {file: packed(slot(4), slot(5)), seq: 5},
		"first bad":        {file: packed(usedBuffer(1), slot(3)), seq: 3, badSlot: true},
		"second cut off":   {file: packed(slot(4), slot(5)[:blockSize-1]), seq: 4, badSlot: true},
		"second misplaced": {file: packed(slot(4), slot(6)), seq: 4, badSlot: true},
		"swapped":          {file: packed(slot(5), slot(4)), lost: true},
		"empty":            {file: []byte{}, lost: true},
	} {
		m, slotErr, err := readMark(flatFS{files: image{markName: c.file}}, testDir)

		require.Equal(t, c.seq, m.seq, what)
		require.Equal(t, c.badSlot, slotErr != nil, what)
		require.Equal(t, c.lost, err != nil, what)
	}
}
