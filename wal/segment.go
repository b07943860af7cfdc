package wal

import (
	"fmt"
	"sync/atomic"
	"time"

	"penstock/internal/vfs"
)

// segment is one file of the chain. The header and path never change.
type segment struct {
	segmentHeader
	path string
	file *sharedFile

	// end is the block behind the last batch. The writer moves it in the
	// newest segment while holding the writer's turn; elsewhere it is fixed.
	end uint32

	// prepended is set if Prepend has written the segment. Such segments are the oldest of the chain. It never changes.
	prepended bool

	// began is the time of the first entry that has one; zero until the writer needs it. Guarded by the turn.
	began time.Time

	// zeroed is set if the blocks from end on are known to hold no bytes of an earlier segment. Once the segment is in the
	// chain, only eraseLeftovers uses it.
	zeroed bool

	// Guarded by Log.mu.
	//
	// offsets holds the position of each record (see posRaw) and one more:
	// a position at or behind the end of the last. n is how many of them are
	// live: a suffix truncation lowers n and leaves the file alone.
	//
	// The offset of an entry that damage covers is the end of the one before.
	offsets []uint32
	n       int
	damage  []Damage // in index order, starting with damage that lost no entry

	// unsound is set if the file must be rewritten before it can be fully trusted.
	unsound bool
	// indexed is set if the keeper need not write the segment's index.
	indexed bool
	// scrubbedAt is when a scrub last found the segment intact, in unix nanoseconds; 0 if none has.
	scrubbedAt int64

	// place is used only by watchFiles.
	place vfs.PathCheck

	// quarantine is set if the file must be kept for inspection when it leaves the chain.
	quarantine bool
}

// next is the index behind the last live entry; equal to start when empty.
func (s *segment) next() uint64 { return s.start + uint64(s.n) }

// intact reports whether no damage of the segment is known. Log.mu must be held.
func (s *segment) intact() bool { return !s.unsound && len(s.damage) == 0 }

func (s *segment) bytes() int64 { return int64(s.blocks) * blockSize }

// appendLocked records the entries of a new batch. Log.mu must be held for writing.
func (s *segment) appendLocked(offsets []uint32) {
	if len(s.offsets) > 0 {
		s.offsets = s.offsets[:len(s.offsets)-1] // the old end
	}
	s.offsets = append(s.offsets, offsets...)
	s.n += len(offsets) - 1
}

// cutLocked makes entries at and above index dead.
func (s *segment) cutLocked(index uint64) {
	if index >= s.next() {
		return
	}

	s.n = int(index - s.start)
	s.offsets = s.offsets[:s.n+1]
	s.damage = cutDamage(s.damage, index)
	s.indexed = false
}

// span returns the position of record index, and a position at or after its end.
func (s *segment) span(index uint64) (pos, end int) {
	i := index - s.start
	return int(s.offsets[i]), int(s.offsets[i+1])
}

// sharedFile is a reference-counted file, so that readers can keep using it while its segment is removed from the log. The
// last user closes it. It must not be recycled while a reader holds it.
type sharedFile struct {
	vfs.File
	refs atomic.Int64
}

func shareFile(f vfs.File) *sharedFile {
	s := &sharedFile{File: f}
	s.refs.Store(1)
	return s
}

// acquire must be called while the segment is known to be in the log (Log.mu).
func (s *sharedFile) acquire() { s.refs.Add(1) }

// held reports whether the file has another user. A nil (lost) file has none.
func (s *sharedFile) held() bool { return s != nil && s.refs.Load() > 1 }

// release closes the file after its last user. A close error does not affect
// durability, because every write was synced.
func (s *sharedFile) release() error {
	if s == nil || s.refs.Add(-1) > 0 {
		return nil
	}
	return s.Close()
}

// readRecord reads and verifies one record of a segment. The payload is a
// fresh slice.
func readRecord(f vfs.File, path string, index uint64, pos, end int) (recordHeader, []byte, error) {
	raw, h, err := readStart(f, path, index, pos, end, end)
	if err != nil {
		return h, nil, err
	}
	defer readBuffers.put(raw)

	payload := make([]byte, h.payload())
	gather(payload, raw.b, pos%blockData+recordHeaderSize)
	if crcOf(payload) != h.payloadCRC {
		return recordHeader{}, nil, recordDamage(path, index, pos, DamagePayload, errPayloadCRC)
	}
	return h, payload, nil
}

// readHead reads and verifies the header of a record, and nothing behind it.
func readHead(f vfs.File, path string, index uint64, pos, end int) (recordHeader, error) {
	raw, h, err := readStart(f, path, index, pos, end, pos+recordHeaderSize)
	if err == nil {
		readBuffers.put(raw)
	}
	return h, err
}

// readStart reads the blocks from position pos up to position to, and verifies the header of the record in [pos, end). The
// returned buffer starts with the block that contains pos. The caller must return it to readBuffers.
func readStart(f vfs.File, path string, index uint64, pos, end, to int) (*buffer, recordHeader, error) {
	first := pos / blockData
	raw := readBuffers.get((to-1)/blockData - first + 1)
	fail := func(err error) (*buffer, recordHeader, error) {
		readBuffers.put(raw)
		return nil, recordHeader{}, err
	}

	if n, err := readAround(f, raw.b, int64(first)*blockSize); n < len(raw.b) {
		if isEOF(err) {
			return fail(recordDamage(path, index, pos, DamageShort, err))
		}
		return fail(fmt.Errorf("wal: read entry %d: %w", index, err))
	}

	var hb [recordHeaderSize]byte
	gather(hb[:], raw.b, pos%blockData)
	var h recordHeader
	if err := h.decode(&hb); err != nil {
		return fail(recordDamage(path, index, pos, DamageRecord, err))
	}
	if h.index != index || pos+h.size() > end {
		return fail(recordDamage(path, index, pos, DamageRecord, fmt.Errorf("record is of index %d and %d bytes", h.index, h.size())))
	}

	return raw, h, nil
}

func recordDamage(path string, index uint64, pos int, kind DamageKind, err error) *DamageError {
	raw, _ := posRaw(pos)
	return &DamageError{File: path, Offset: int64(raw), Index: index, Kind: kind, Err: err}
}
