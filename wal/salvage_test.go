package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/memfs"
)

// layout is a closed log of two segments, whose records begin and end at many places of their blocks. Each entry has a
// term of its own.
type layout struct {
	files   image
	records []placed
}

// placed says where the record of an entry lies, in record bytes.
type placed struct {
	*raft.Log
	file     string
	pos, end int
}

func newLayout(t *testing.T) (y layout) {
	fsys := memfs.New()
	cfg := testConfig(t, fsys)
	cfg.SegmentBytes = 12 * blockSize
	l, err := Open(testDir, cfg)
	require.NoError(t, err)
	const full = blockData - recordHeaderSize
	for range 2 {
		for _, sizes := range [][]int{{100, 200}, {full, 1500, 1500, 1500, 9000, 10}, {full}, {700}, {2500, 2500}} {
			var batch []*raft.Log
			for i, size := range sizes {
				index := uint64(len(y.records) + i + 1)
				batch = append(batch, entry(index, index, size))
			}
			if len(y.records) == 12 {
				require.NoError(t, l.seal(12))
			}
			require.NoError(t, l.StoreLogs(batch))
			for _, e := range batch {
				pos, _ := l.tail().span(e.Index)
				y.records = append(y.records, placed{e, filepath.Base(l.tail().path), pos, pos + entryBytes(e)})
			}
		}
	}
	require.NoError(t, l.Close())
	y.files = takeImage(t, fsys)
	require.Equal(t, 2, l.Stats().Segments)
	return y
}

func (y layout) flip(r placed, offset int) image {
	at, _ := posRaw(r.pos + offset)
	return y.files.with(r.file, func(b []byte) []byte { b[at] ^= 1; return b })
}

func (y layout) indexes(match func(placed) bool) (all []uint64) {
	for _, r := range y.records {
		if match(r) {
			all = append(all, r.Index)
		}
	}
	return all
}

func lostRanges(damage []Damage) (all []string) {
	for _, d := range damage {
		all = append(all, fmt.Sprint(d.First, d.Last, d.OpenEnd))
	}
	return all
}

// requireLoss checks that exactly these entries are unreadable, that Damage lists them, and that a repair brings them back.
func (y layout) requireLoss(t *testing.T, img image, want []uint64, what string) []Damage {
	t.Helper()
	l := openDamaged(t, img.put(t))
	damage := l.Damage()
	listed := y.indexes(func(r placed) bool {
		return slices.ContainsFunc(damage, func(d Damage) bool { return d.covers(r.Index) })
	})
	require.Equal(t, want, listed, "%s: %v", what, damage)
	require.Equal(t, want, y.indexes(func(r placed) bool { return l.GetLog(r.Index, new(raft.Log)) != nil }), what)
	var copies []*raft.Log
	for _, index := range want {
		copies = append(copies, y.records[index-1].Log)
	}
	require.NoError(t, l.Repair(copies), what)
	if end := l.mu.openEnd; end != nil { // no other node has a later entry
		require.NoError(t, errors.Join(l.CutAt(end.First, 0), l.Repair(nil)), what)
	}
	require.Empty(t, l.Damage(), what)
	for _, r := range y.records {
		requireEntry(t, l, r.Log)
	}
	require.NoError(t, l.Close())
	return damage
}

func TestABadPayloadCostsOneEntryWhoseTermAndChecksumAreKnown(t *testing.T) {
	y := newLayout(t)
	for _, r := range y.records {
		at, _ := posRaw(r.pos)
		want := Damage{
			Kind:       DamagePayload,
			File:       filepath.Join(testDir, r.file),
			Offset:     int64(at),
			First:      r.Index,
			Last:       r.Index,
			Known:      true,
			Term:       r.Term,
			PayloadCRC: PayloadCRC(r.Log),
			Err:        errPayloadCRC,
		}
		require.Equal(t, []Damage{want}, y.requireLoss(t, y.flip(r, r.end-r.pos-1), []uint64{r.Index}, fmt.Sprint("entry ", r.Index)))
	}
}

func TestABadRecordHeaderCostsOnlyTheRecordsThatBeginAfterItInItsBlock(t *testing.T) {
	y := newLayout(t)
	for _, r := range y.records {
		want := y.indexes(func(x placed) bool { return x.file == r.file && x.pos >= r.pos && x.pos/blockData == r.pos/blockData })
		if r.Index == 23 { // it begins the last block that has a record; the next block knows where the batch ends
			want = []uint64{23, 24}
		}
		damage := y.requireLoss(t, y.flip(r, 30), want, fmt.Sprint("entry ", r.Index))
		require.False(t, damage[0].OpenEnd, "the end of the log is known, entry %d", r.Index)
	}
}

func TestAZeroedBlockCostsOnlyTheRecordsThatTouchIt(t *testing.T) {
	y := newLayout(t)
	for _, name := range []string{segmentName(1), segmentName(2)} {
		for block := 1; block <= 10; block++ {
			img := y.files.with(name, func(b []byte) []byte { clear(b[block*blockSize:][:blockSize]); return b })
			want := y.indexes(func(r placed) bool { return r.file == name && r.pos/blockData <= block && (r.end-1)/blockData >= block })
			damage := y.requireLoss(t, img, want, fmt.Sprint(name, " block ", block))
			require.Equal(t, name == segmentName(2) && block >= 9, damage[len(damage)-1].OpenEnd, "more entries may have followed the last batch")

			walked, err := walkAll(t, img)
			require.ErrorAs(t, err, new(*DamageError))
			require.GreaterOrEqual(t, len(walked), len(y.records)-6, "a walk loses one batch")
			require.False(t, slices.ContainsFunc(want, func(i uint64) bool { return slices.Contains(walked, i) }))
		}
	}
}

func TestAShortFileCostsTheRecordsBehindItsEnd(t *testing.T) {
	y := newLayout(t)
	for _, name := range []string{segmentName(1), segmentName(2)} {
		for _, blocks := range []int{0, 1, 2, 4, 10} {
			img := y.files.with(name, func(b []byte) []byte { return b[:blocks*blockSize] })
			y.requireLoss(t, img, y.indexes(func(r placed) bool { return r.file == name && r.end > blocks*blockData }), fmt.Sprint(name, " of ", blocks))
			_, err := walkAll(t, img)
			require.ErrorContains(t, err, string(DamageShort))
		}
	}
}

func TestABadSegmentHeaderCostsNoEntry(t *testing.T) {
	y := newLayout(t)
	for _, name := range []string{segmentName(1), segmentName(2)} {
		img := y.files.with(name, func(b []byte) []byte { b[100] ^= 1; return b })
		require.Equal(t, DamageHeader, y.requireLoss(t, img, nil, name)[0].Kind)
		walked, err := walkAll(t, img)
		require.ErrorContains(t, err, string(DamageHeader))
		require.Len(t, walked, len(y.records))
	}
}

// requireRejection checks the error of a strict start, and that a walk reports something too.
func requireRejection(t *testing.T, img image, kind DamageKind, what string) {
	t.Helper()
	_, err := load(flatFS{files: img}, testDir, os.O_RDONLY, loadOptions{})
	damage, ok := errors.AsType[*DamageError](err)
	require.True(t, ok, "%s: %v", what, err)
	require.Equal(t, kind, damage.Kind, "%s: %v", what, err)
	_, err = walkAll(t, img)
	require.ErrorAs(t, err, new(*DamageError), what)
}

// A file of another log or of another time has right checksums.
func TestSegmentsThatContradictEachOtherOrTheMarkAreRejected(t *testing.T) {
	y := newLayout(t)
	for i, c := range []struct {
		number uint64
		kind   DamageKind
		change func(*segmentHeader)
	}{
		{1, DamageHeader, func(h *segmentHeader) { h.number = 7 }},
		{1, DamageHeader, func(h *segmentHeader) { h.kind = 0 }},
		{1, DamageHeader, func(h *segmentHeader) { h.blocks = 1 }},
		{1, DamageHeader, func(h *segmentHeader) { h.blocks = maxBlocks + 1 }},
		{1, DamageHeader, func(h *segmentHeader) { h.start = 0 }},
		{2, DamageHeader, func(h *segmentHeader) { h.prev = 2 }},
		{2, DamageConflict, func(h *segmentHeader) { h.prevGen++ }},
		{2, DamageConflict, func(h *segmentHeader) { h.prevEnd = 1 }},
		{2, DamageConflict, func(h *segmentHeader) { h.prevEnd = 13 }},
		{2, DamageConflict, func(h *segmentHeader) { h.prevEnd = 9 }},
		{2, DamageConflict, func(h *segmentHeader) { h.start = 1 }},
		{2, DamageConflict, func(h *segmentHeader) { h.gen++ }},
		{2, DamageConflict, func(h *segmentHeader) { h.blocks = 10 }},
	} {
		requireRejection(t, y.files.with(segmentName(c.number), func(b []byte) []byte {
			var h segmentHeader
			require.NoError(t, h.decode(b))
			c.change(&h)
			h.encode(b)
			return b
		}), c.kind, fmt.Sprint("case ", i))
	}
}

func TestABatchWithRightChecksumsAndWrongContentIsRejected(t *testing.T) {
	y := newLayout(t)
	record := func(change func(*recordHeader)) func([]byte, *blockHeader) {
		return func(raw []byte, _ *blockHeader) {
			var h recordHeader
			b := (*[recordHeaderSize]byte)(raw[blockHeaderSize:])
			require.NoError(t, h.decode(b))
			change(&h)
			h.encode(b)
		}
	}
	for i, c := range []struct {
		block, start uint32
		kind         DamageKind
		change       func([]byte, *blockHeader)
	}{
		{1, 1, DamageBlock, func(_ []byte, h *blockHeader) { h.segment++ }},
		{1, 1, DamageBlock, func(_ []byte, h *blockHeader) { h.used = 0 }},
		{1, 1, DamageBlock, func(_ []byte, h *blockHeader) { h.used = blockData + 1 }},
		{1, 1, DamageBlock, func(_ []byte, h *blockHeader) { h.batchBlocks = 0 }},
		{1, 1, DamageBlock, func(_ []byte, h *blockHeader) { h.batchBlocks = 12 }},
		{3, 2, DamageBlock, func(_ []byte, h *blockHeader) { h.batchBlocks++ }},
		{3, 2, DamageBlock, func(_ []byte, h *blockHeader) { h.firstIndex++ }},
		{5, 2, DamageBlock, func(_ []byte, h *blockHeader) { h.used-- }},
		{8, 8, DamageRecord, func(_ []byte, h *blockHeader) { h.firstIndex-- }},
		{1, 1, DamageRecord, func(_ []byte, h *blockHeader) { h.used++ }},
		{1, 1, DamageRecord, func(_ []byte, h *blockHeader) { h.used-- }},
		{1, 1, DamageRecord, record(func(h *recordHeader) { h.index++ })},
		{1, 1, DamageRecord, record(func(h *recordHeader) { h.flags = 8 })},
		{1, 1, DamageRecord, record(func(h *recordHeader) { h.flags = recordHole })},
		{1, 1, DamagePayload, record(func(h *recordHeader) { h.payloadCRC++ })},
	} {
		for _, number := range []uint64{1, 2} {
			requireRejection(t, y.files.with(segmentName(number), func(b []byte) []byte {
				raw, at := b[c.block*blockSize:][:blockSize], tag{gen: uint32(number), start: uint16(c.start)}
				h, ok := openBlock(raw, number, at, c.block)
				require.True(t, ok)
				c.change(raw, &h)
				sealBlock(raw, h, at, c.block)
				return b
			}), c.kind, fmt.Sprint("case ", i, " in segment ", number))
		}
	}
}

func TestAWalkSaysWhereEachRecordLies(t *testing.T) {
	y := newLayout(t)
	require.NoError(t, Walk(y.files.put(t), testDir, func(r Record) error {
		at, _ := posRaw(y.records[r.Index-1].pos)
		require.Equal(t, []any{y.records[r.Index-1].file, int64(at)}, []any{segmentName(r.Segment), r.Offset})
		return nil
	}))
}

func TestACutMustLieWithinTheLogAndKnowTheTermBeforeIt(t *testing.T) {
	y := newLayout(t)
	fsys := y.flip(y.records[19], 30).put(t) // entry 20 is lost, with its term
	l := openDamaged(t, fsys)
	l.SetFloor(3)
	require.ErrorContains(t, l.CutAt(0, 0), "the log is")
	require.ErrorContains(t, l.CutAt(26, 0), "the log is")
	require.ErrorIs(t, l.CutAt(2, 0), ErrBelowFloor)
	require.ErrorIs(t, l.CutAt(20, 7), ErrMismatch)
	require.ErrorContains(t, l.CutAt(21, 0), "not known")
	require.ErrorAs(t, l.DeleteRange(22, 24), new(*DamageError))
	require.NoError(t, l.CutAt(21, 20))
	require.Equal(t, []uint64{20, 20}, []uint64{l.Stats().Last, l.Stats().LastTerm})
	require.Equal(t, []string{"20 20 false"}, lostRanges(l.Damage()))
	require.NoError(t, l.CutAt(3, 2))
	require.Empty(t, l.Damage())

	for _, c := range []struct {
		act   func() error
		short bool
	}{{func() error { return nil }, true}, {func() error { return l.StoreLog(entry(3, 30, 1)) }, true}, {func() error { return l.GiveUp() }, false}} {
		require.NoError(t, c.act())
		crashed := openDamaged(t, fsys.CrashClone(0, 0))
		require.Equal(t, c.short, crashed.Recovery().Short)
		require.NoError(t, errors.Join(crashed.Close(), l.Close()))
		if l = openDamaged(t, fsys); c.short {
			require.Equal(t, []uint64{24, 24}, []uint64{l.Recovery().MarkIndex, l.Recovery().MarkTerm}, "the mark keeps the former end")
		}
	}
	require.Equal(t, 2, l.Stats().Quarantined, "each cut sets one file aside")
	require.NoError(t, l.Close())
}

func TestAdjacentHolesAreOneDamageAndSurviveARestart(t *testing.T) {
	y := newLayout(t)
	fsys := y.flip(y.records[3], 30).put(t) // the entries 4 to 6
	l := openDamaged(t, fsys)
	require.NoError(t, l.LeaveHoles(5))
	require.NotEqual(t, DamageHole, l.Damage()[0].Kind, "no snapshot covers entry 6")
	require.NoError(t, l.LeaveHoles(6))
	damage := l.Damage()
	require.Equal(t, []string{"4 6 false"}, lostRanges(damage))
	require.NoError(t, l.LeaveHoles(6))
	require.NoError(t, l.Close())
	requireRejection(t, takeImage(t, fsys), DamageHole, "holes")

	l = openDamaged(t, fsys)
	require.Equal(t, damage, l.Damage())
	require.Equal(t, 1, l.Stats().Quarantined, "holes alone are no reason to write a file again")
	require.ErrorIs(t, l.Repair([]*raft.Log{entry(5, 2, 1)}), ErrMismatch, "terms never fall")
	require.NoError(t, l.Repair([]*raft.Log{y.records[4].Log}))
	require.Equal(t, []string{"4 4 false", "6 6 false"}, lostRanges(l.Damage()))
	require.ErrorIs(t, l.Repair([]*raft.Log{entry(25, 25, 1)}), raft.ErrLogNotFound)
	require.ErrorIs(t, l.Repair([]*raft.Log{entry(1, 1, 1)}), ErrMismatch)
	require.ErrorContains(t, l.Repair([]*raft.Log{{Index: 6, Term: 6, Type: 255}}), "cannot be stored")
	require.NoError(t, l.Close())
}

func TestARecheckFindsTheDamageOfItsSegmentOnly(t *testing.T) {
	y := newLayout(t)
	fsys := y.files.put(t)
	l := mustOpen(t, fsys)
	for _, r := range []placed{y.records[0], y.records[12]} {
		at, _ := posRaw(r.pos + 30)
		flipBit(t, fsys, filepath.Join(testDir, r.file), int64(at))
	}
	for _, c := range []struct {
		index    uint64
		want     []string
		segments int
	}{{0, nil, 2}, {25, nil, 2}, {12, []string{"1 2 false"}, 2}, {1, []string{"1 2 false"}, 2}, {13, []string{"13 14 false"}, 3}, {24, []string{"13 14 false"}, 3}} {
		found, err := l.Recheck(t.Context(), c.index)
		require.NoError(t, err)
		require.Equal(t, c.want, lostRanges(found), c.index)
		require.Equal(t, c.segments, l.Stats().Segments, c.index)
	}
}

// The block after a full one may begin a new batch, so a full last block does not prove the end of the log.
func TestOnlyPaddingOrAGoodBlockProvesWhereADamagedLastBatchEnded(t *testing.T) {
	for size, open := range map[int]bool{blockData - recordHeaderSize: true, 100: false} {
		fsys := memfs.New()
		l := mustOpen(t, fsys)
		require.NoError(t, l.StoreLog(entry(1, 1, size)))
		require.NoError(t, l.Close())
		flipBit(t, fsys, filepath.Join(testDir, segmentName(1)), blockSize+blockHeaderSize+recordHeaderSize)
		l = openDamaged(t, fsys)
		require.Equal(t, open, slices.ContainsFunc(l.Damage(), func(d Damage) bool { return d.OpenEnd }), size)
		require.NoError(t, l.Close())
	}
}

func TestARepairComparesBothTermAndPayloadWithWhatTheLogKnows(t *testing.T) {
	y := newLayout(t)
	lost, intact := y.records[3], y.records[4]
	l := openDamaged(t, y.flip(lost, recordHeaderSize).put(t))
	for _, r := range []placed{lost, intact} {
		for name, change := range map[string]func(*raft.Log){
			"earlier term": func(e *raft.Log) { e.Term-- },
			"later term":   func(e *raft.Log) { e.Term++ },
			"data":         func(e *raft.Log) { e.Data = make([]byte, len(e.Data)) },
			"extensions":   func(e *raft.Log) { e.Extensions = []byte{1} },
		} {
			other := *r.Log
			change(&other)
			require.ErrorIs(t, l.Repair([]*raft.Log{&other}), ErrMismatch, "%s of entry %d", name, r.Index)
		}
	}
	require.NoError(t, l.Repair([]*raft.Log{intact.Log, lost.Log}))
	require.Empty(t, l.Damage())
	require.NoError(t, l.Close())
}
