package wal

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"penstock/internal/vfs"
)

// A start has to know where every record lies. Scanning all segments would tell it, but the time for that grows with the
// backlog, and the cluster is short of a voter meanwhile. So each sealed segment gets an index file with the positions of its
// records, and a start reads only the segment's header and that file.
//
// This is safe because an index says where the records are, and never that they are intact. Every read from the disk verifies
// its record, so damage in a skipped segment is still found before the entry is used, by that read or by the scrub. A torn
// write cannot hide there either, because only the newest segment can be torn, and it has no index.
//
// An index is therefore only a cache, and is never synced. If it is missing, damaged or belongs to another version of the
// segment, Open scans the segment instead.

const (
	indexMagic      = "PENSTIDX"
	indexPrefix     = "index-"
	indexSuffix     = ".idx"
	indexHeaderSize = 64
)

func indexName(number uint64) string {
	return fmt.Sprintf("%s%020d%s", indexPrefix, number, indexSuffix)
}

// segmentIndex says where the records of one intact, sealed segment lie, so that Open need not read the segment.
//
//	byte   0                 8         12        16        20        24
//	       +-----------------+---------+---------+---------+---------+
//	       | "PENSTIDX"      | version | CRC32C  | CRC32C  | CRC32C  |
//	       |                 |         | of 0-12 | of rest | of the  |
//	       |                 |         |         |         | header  |
//	       +-----------------+---------+---------+---------+---------+
//	      24                32                40                48        52        56
//	       +-----------------+-----------------+-----------------+---------+---------+
//	       | segment number  | created,        | start index     | end     | live    |
//	       |                 | unix ns         |                 | block   | entries |
//	       +-----------------+-----------------+-----------------+---------+---------+
//	      56                64
//	       +-----------------+---------------------------------------------+
//	       | last scrub,     | live entries + 1 positions of 4 bytes, as   |
//	       | unix ns         | segment.offsets                             |
//	       +-----------------+---------------------------------------------+
//
// Bytes 20 to 56 bind the index to the segment's header, end and live range.
type segmentIndex struct {
	header     segmentHeader
	end        uint32
	scrubbedAt int64
	offsets    []uint32
}

func (x *segmentIndex) encode() []byte {
	block := make([]byte, blockSize)
	x.header.encode(block)

	raw := make([]byte, indexHeaderSize, indexHeaderSize+4*len(x.offsets))
	copy(raw, indexMagic)
	le.PutUint32(raw[8:], formatVersion)
	le.PutUint32(raw[12:], crcOf(raw[:12]))
	copy(raw[20:24], block[16:20])
	le.PutUint64(raw[24:], x.header.number)
	le.PutUint64(raw[32:], uint64(x.header.created))
	le.PutUint64(raw[40:], x.header.start)
	le.PutUint32(raw[48:], x.end)
	le.PutUint32(raw[52:], uint32(len(x.offsets)-1))
	le.PutUint64(raw[56:], uint64(x.scrubbedAt))

	for _, offset := range x.offsets {
		raw = le.AppendUint32(raw, offset)
	}

	le.PutUint32(raw[16:], crcOf(raw[20:]))
	return raw
}

// readIndex builds the sealed segment k from its index file, or returns nil if the segment must be scanned. The returned
// segment takes ownership of k.file.
func readIndex(fsys vfs.FS, k link) *segment {
	// A bad header or a short file is known damage, and only a scan can tell which entries it affects.
	if k.rebuilt != nil {
		return nil
	}

	entries := k.liveEnd - k.hdr.start
	size := int64(k.sealedAt) * blockSize
	if info, err := k.file.Stat(); err != nil || info.Size() < size || entries > uint64(size/recordHeaderSize) {
		return nil
	}

	f, err := fsys.Open(filepath.Join(filepath.Dir(k.path), indexName(k.hdr.number)))
	if err != nil {
		return nil
	}
	defer f.Close() // it was only read

	raw := make([]byte, indexHeaderSize+4*(entries+1))
	if n, _ := f.ReadAt(raw, 0); n < len(raw) {
		return nil
	}

	x := segmentIndex{
		header:     k.hdr,
		end:        k.sealedAt,
		scrubbedAt: int64(le.Uint64(raw[56:])),
		offsets:    make([]uint32, entries+1),
	}
	for i := range x.offsets {
		x.offsets[i] = le.Uint32(raw[indexHeaderSize+4*i:])
	}

	// Encoding it again checks the version, the checksums and the binding to the segment all at once.
	if !bytes.Equal(raw, x.encode()) {
		return nil
	}

	return &segment{
		segmentHeader: k.hdr,
		path:          k.path,
		file:          shareFile(k.file),
		end:           k.sealedAt,
		offsets:       x.offsets,
		n:             int(entries),
		scrubbedAt:    x.scrubbedAt,
		indexed:       true,
	}
}

// writeIndexes writes the index of each intact, sealed segment that needs one. Only the keeper calls it, so no append
// waits for it.
func (l *Log) writeIndexes() {
	if !l.cfg.Indexes {
		return
	}
	for l.usable() == nil && l.writeNextIndex() {
	}
}

// writeNextIndex writes the index of the oldest intact, sealed segment that needs one. It returns false if there is no such
// segment, or if the log has failed. A failed write is not retried, because without the index, the next start merely has to
// scan the segment.
func (l *Log) writeNextIndex() bool {
	// The segment may be retired or found damaged during the write. This lock makes the removal of its index wait, so that
	// no stale index is left behind.
	l.placing.Lock()
	defer l.placing.Unlock()

	l.mu.Lock()
	sealed := l.mu.segs[:len(l.mu.segs)-1]
	i := slices.IndexFunc(sealed, func(seg *segment) bool { return !seg.indexed && seg.intact() })
	if i < 0 {
		l.mu.Unlock()
		return false
	}
	seg := sealed[i]
	seg.indexed = true // even if the write fails
	index := segmentIndex{header: seg.segmentHeader, end: seg.end, scrubbedAt: seg.scrubbedAt, offsets: seg.offsets}
	l.mu.Unlock()

	// A disk that hangs fails the log, as with any other write. A write error doesn't, so it is only logged.
	guardErr := l.guard("write index", func() error {
		// Bypass l.fs, whose spare descriptors are reserved for essential files.
		if err := index.write(l.cfg.FS, l.indexPath(index.header.number)); err != nil {
			l.log.Warn("cannot write the index of a log segment; the next start reads the segment", "segment", index.header.number, "error", err)
		}
		return nil
	})
	return guardErr == nil
}

func (x *segmentIndex) write(fsys vfs.FS, path string) error {
	f, err := fsys.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(x.encode(), 0)
	return errors.Join(err, f.Close())
}

func (l *Log) indexPath(number uint64) string { return filepath.Join(l.dir, indexName(number)) }

// forgetIndex removes the index of a damaged segment, so that the next Open finds the damage by itself.
func (l *Log) forgetIndex(number uint64) {
	l.placing.Lock()
	defer l.placing.Unlock()
	l.removeFile(l.indexPath(number))
}

// removeStrayIndexes removes the indexes that belong to no intact, sealed segment. It runs before the keeper starts.
func (l *Log) removeStrayIndexes(dir listing) {
	wanted := map[uint64]bool{}
	for i, seg := range l.mu.segs {
		wanted[seg.number] = seg.intact() && i < len(l.mu.segs)-1
	}

	for _, number := range dir.indexes {
		if !wanted[number] {
			l.removeFile(l.indexPath(number))
		}
	}
}
