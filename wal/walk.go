package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"penstock/internal/formats"
	"penstock/internal/vfs"
)

// Record is one live entry as Walk finds it.
type Record struct {
	Index      uint64
	Term       uint64
	Type       raft.LogType
	Data       []byte // the callee's to keep
	Extensions []byte
	AppendedAt time.Time
	Segment    uint64 // number of the segment file
	Offset     int64  // byte offset of the record in it
}

// DataOffset returns the offset of Data[n] in the segment file. It is not a fixed distance from Offset, because the tags
// of sectors and the headers of blocks interrupt a record.
func (r Record) DataOffset(n int) int64 {
	inBlock := int(r.Offset % blockSize)
	pos := inBlock/sectorSize*sectorData + inBlock%sectorSize - blockHeaderSize
	raw, _ := posRaw(pos + recordHeaderSize + n)
	return r.Offset - int64(inBlock) + int64(raw)
}

const (
	walkTries      = 5    // retries when a live log changes under the reader
	walkMaxDamages = 1000 // further damage is not reported
)

// Walk calls fn for each live entry in index order. It writes nothing and takes
// no lock, so it works on a running, stopped or crashed node. It may miss
// concurrent appends. The largest batch bounds its memory.
//
// Walk continues past damage where it can, and returns all *DamageErrors
// joined. Near damage it may skip intact entries or repeat an index. It ignores
// a torn last batch. An error from fn ends the walk and is returned unchanged.
func Walk(fsys vfs.FS, dir string, fn func(Record) error) error {
	w := walker{fs: fsys, dir: dir, fn: fn}
	c, err := w.open()
	defer func() { closeLinks(c.chain) }()

	for _, d := range c.loose {
		w.damages = append(w.damages, d.damageError(0))
	}
	var damage *DamageError
	switch {
	case errors.As(err, &damage):
		w.damages = append(w.damages, err)
	case err != nil:
		return err
	}

	for _, k := range c.chain {
		if k.rebuilt != nil {
			w.damaged(k.rebuilt)
		}
		if k.lost() {
			continue
		}
		if err := w.segment(k, c.m, c.markErr); err != nil {
			return err
		}
	}

	return errors.Join(w.damages...)
}

type walker struct {
	fs      vfs.FS
	dir     string
	fn      func(Record) error
	damages []error
	skipped bool // reported damage lies directly behind the last record, and explains a gap there
}

// open reads the mark first and the directory second, so that on a live log the
// mark never confirms more than is there. A segment that went missing in
// between was dropped: try again.
func (w *walker) open() (c chainLoader, err error) {
	for range walkTries {
		closeLinks(c.chain)
		if c, err = w.openOnce(); err != nil && !isMissing(err) {
			break
		}

		lacksAppended := slices.ContainsFunc(c.chain, func(k link) bool { return k.rebuilt != nil && isMissing(k.rebuilt) })
		lacksPrepended := slices.ContainsFunc(c.loose, func(d Damage) bool { return d.Kind == DamageMissing })
		if err == nil && !lacksAppended && !lacksPrepended {
			break
		}
	}
	return c, err
}

func isMissing(err error) bool {
	var damage *DamageError
	return errors.As(err, &damage) && damage.Kind == DamageMissing
}

func (w *walker) openOnce() (chainLoader, error) {
	// Check the version first, or a log of another version without its mark would look damaged.
	if err := CheckVersion(w.fs, w.dir); err != nil {
		return chainLoader{}, err
	}

	m, markErr, merr := readMark(w.fs, w.dir)
	dir, err := list(w.fs, w.dir)
	if err != nil {
		return chainLoader{}, err
	}

	switch {
	case errors.Is(merr, errNoMark) && len(dir.segments) == 0:
		return chainLoader{}, fmt.Errorf("wal: no log in %s: %w", w.dir, fs.ErrNotExist)
	case errors.Is(merr, errNoMark):
		merr = &DamageError{File: filepath.Join(w.dir, markName), Kind: DamageMark, Err: errNoMark}
	case errors.Is(merr, formats.ErrOtherVersion):
		return chainLoader{}, merr
	}

	var damage *DamageError
	lost := errors.As(merr, &damage)
	if lost {
		// As in load, go by the segment files alone, and treat no batch as torn.
		markErr = merr
	}

	c := chainLoader{fs: w.fs, dir: dir, m: m, markErr: markErr, noMark: lost, flag: os.O_RDONLY, tolerate: true}
	err = c.load()
	return c, errors.Join(merr, err)
}

func (w *walker) damaged(err error) {
	if len(w.damages) < walkMaxDamages {
		w.damages = append(w.damages, err)
	}
}

// segment walks one segment, and goes on behind damage where it can. markErr is set if the log's mark is unreliable.
func (w *walker) segment(seg link, logMark mark, markErr error) error {
	s, err := newScanner(seg.file, seg.path, seg.hdr)
	if err != nil {
		return err
	}
	s.sealedAt = seg.sealedAt

	// An unreliable mark may have covered the last batch, so the scanner must not take that batch for a torn write.
	s.noTear = markErr

	// The mark's end is a block number in the segment that it names. A repair rewrites the file, which may move its batches.
	if logMark.newest == seg.hdr.number && seg.hdr.kind != kindRepair {
		s.markEnd = logMark.end
	}

	if err := s.checkSize(); err != nil {
		w.damaged(err)
	}

	// Block 0 is the segment's header.
	w.skipped = false
	index, block := seg.hdr.start, uint32(1)
	for block < s.limit() && (seg.liveEnd == 0 || index < seg.liveEnd) {
		b, ok, err := s.batchAt(block)
		if err != nil {
			return err
		}

		// A whole batch must continue the indexes, unless damage before it explains a gap.
		if ok {
			if b.firstIndex < index || (b.firstIndex > index && !w.skipped) {
				w.damaged(s.damage(b.start, index, DamageRecord, "batch starts at index %d", b.firstIndex))
			}
			if index, err = w.batch(s, &b, seg.liveEnd); err != nil {
				return err
			}
			block += b.blocks
			continue
		}

		// Anything else is the end of the log, a file that a live log has dropped meanwhile, or damage.
		err = w.judge(s, block, index)
		if err == nil {
			return nil // the end, torn or not
		}
		var damage *DamageError
		if !errors.As(err, &damage) {
			return err
		}
		if gone(w.fs, seg) {
			return nil
		}

		// Report the damage, and go on at the next whole batch.
		w.damaged(err)
		w.skipped = true
		if block, ok = s.resync(block + 1); !ok {
			return nil
		}
	}

	if index < seg.liveEnd && !w.skipped {
		w.damaged(s.checkSealed(index, seg.liveEnd))
	}
	return nil
}

// gone reports whether a live log dropped the file while we were reading it, and may have reused it as another segment.
func gone(fsys vfs.FS, k link) bool {
	now, err := openLink(fsys, k.path, k.hdr.number, os.O_RDONLY)
	if err != nil {
		_, serr := fsys.Stat(k.path)
		return errors.Is(serr, fs.ErrNotExist)
	}
	defer func() { _ = now.file.Close() }()
	return now.hdr.gen != k.hdr.gen
}

// judge decides whether block p is the end of the log or is damaged. It returns nil for the end, and otherwise the damage.
// It retries for a moment, because a write in progress on a live log looks like damage.
func (w *walker) judge(s *scanner, p uint32, index uint64) (err error) {
	if s.sealedAt > 0 {
		return s.badBatch(p, index, DamageBlock)
	}

	for try := range walkTries {
		if _, err = s.judgeEnd(p, index); err == nil {
			return nil
		}

		s.win = s.win[:0]
		if _, ok, _ := s.batchAt(p); ok {
			return nil // it was being written: the log ended here when we came by
		}

		time.Sleep(time.Duration(try) * 10 * time.Millisecond)
	}
	return err
}

// resync finds the next whole batch at or behind block p.
func (s *scanner) resync(p uint32) (uint32, bool) {
	for ; p < s.limit(); p++ {
		if _, ok, err := s.batchAt(p); err == nil && ok {
			return p, true
		}
	}
	return 0, false
}

// batch hands out the live records of one batch and returns the index behind
// them.
func (w *walker) batch(s *scanner, b *batch, liveEnd uint64) (next uint64, err error) {
	next = b.firstIndex
	var fnErr error
	err = b.records(func(h *recordHeader, pos int) error {
		if liveEnd > 0 && h.index >= liveEnd {
			return errStop
		}

		next = h.index + 1
		w.skipped = false
		if h.hole() {
			w.damaged(s.damage(b.start, h.index, DamageHole, "%w", errHole))
			return nil
		}

		fnErr = w.fn(w.record(s, b, h, pos))
		return fnErr
	})

	switch {
	case fnErr != nil:
		return next, fnErr
	case errors.Is(err, errStop):
		return liveEnd, nil
	case err != nil:
		w.damaged(s.damage(b.start, next, DamageRecord, "batch at block %d: %w", b.start, err))
		w.skipped = true
	}
	return next, nil
}

func (w *walker) record(s *scanner, b *batch, h *recordHeader, pos int) Record {
	payload := make([]byte, h.payload())
	gather(payload, b.raw, pos+recordHeaderSize)
	var e raft.Log
	h.fill(&e, payload)

	at, _ := posRaw(pos)
	return Record{
		Index:      e.Index,
		Term:       e.Term,
		Type:       e.Type,
		Data:       e.Data,
		Extensions: e.Extensions,
		AppendedAt: e.AppendedAt,
		Segment:    s.hdr.number,
		Offset:     int64(b.start)*blockSize + int64(at),
	}
}
