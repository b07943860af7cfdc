package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"penstock/internal/vfs"
)

// loaded is what load has found in the log's directory.
type loaded struct {
	dir listing

	m        mark
	markErr  error // one slot of the mark is bad, or all of it
	markLost error // the whole mark is bad or missing
	fresh    bool  // there is no log

	segs     []*segment
	loose    []Damage // of files outside the chain
	openEnd  *Damage
	lastTerm uint64
	entries  uint64

	torn   bool
	tornAt Recovery // only the Torn fields are set
}

// loadOptions relax load. With the zero value, it verifies every record and fails at the first damage.
type loadOptions struct {
	tolerate bool // fail only if the extent of the damage is unknown, which includes a lost mark
	noMark   bool // tolerate a lost mark too
	indexes  bool // do not read a sealed segment that has a valid index
}

// load reads the mark, follows the segment headers to build the chain, and verifies the segments. It changes no file, although
// it may sync the newest segment if flag is os.O_RDWR.
func load(fsys vfs.FS, path string, flag int, opts loadOptions) (*loaded, error) {
	dir, err := list(fsys, path)
	if err != nil {
		return nil, err
	}

	ld := &loaded{dir: dir}
	ld.m, ld.markErr, err = readMark(fsys, path)
	if errors.Is(err, errNoMark) {
		// The mark is created before the first segment, so no crash can leave segments without a mark.
		if len(dir.segments) == 0 {
			ld.fresh = true
			return ld, nil
		}
		err = &DamageError{File: filepath.Join(path, markName), Kind: DamageMark, Err: err}
	}

	var damage *DamageError
	if opts.noMark && opts.tolerate && errors.As(err, &damage) && len(dir.segments) > 0 {
		ld.m = mark{}
		ld.markErr = damage
		ld.markLost = damage
		err = nil
	}
	if err != nil {
		return nil, err
	}

	c := chainLoader{
		fs:       fsys,
		dir:      dir,
		m:        ld.m,
		markErr:  ld.markErr,
		noMark:   ld.markLost != nil,
		flag:     flag,
		tolerate: opts.tolerate,
	}
	if err := c.load(); err != nil {
		closeLinks(c.chain)
		return nil, err
	}
	ld.loose = c.loose

	// Return the first error, but finish the loop so that every file gets closed.
	for i, r := range ld.scanAll(fsys, c.chain, flag, opts) {
		if r.err == nil && err == nil {
			ld.add(r)
			continue
		}
		if err == nil {
			err = r.err
			defer ld.close()
		}
		closeLinks(c.chain[i : i+1])
	}
	if err != nil {
		return nil, err
	}

	return ld, nil
}

// scanned is the result of scanning one segment.
type scanned struct {
	seg      *segment
	lastTerm uint64
	torn     tailState
	openEnd  *Damage
	err      error
}

// scanAll verifies the segments in parallel, because the node's start waits for it. With opts.indexes, it skips the older
// segments that have a valid index (see index.go).
func (ld *loaded) scanAll(fsys vfs.FS, chain []link, flag int, opts loadOptions) []scanned {
	if len(chain) == 0 {
		return nil
	}

	out := make([]scanned, len(chain))
	newest := len(chain) - 1
	out[newest] = ld.scanNewest(chain[newest], flag, opts.tolerate)

	// The segment with the last entry is always scanned, because the node's votes depend on that entry. If the newest
	// segment is still empty, that is the one before it.
	holdsLast := newest
	if seg := out[newest].seg; seg != nil && seg.n == 0 {
		holdsLast--
	}

	var wg sync.WaitGroup
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i, k := range chain[:newest] {
		if opts.indexes && i < holdsLast {
			if out[i].seg = readIndex(fsys, k); out[i].seg != nil {
				continue
			}
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			out[i] = ld.scan(k, opts.tolerate)
		})
	}
	wg.Wait()

	return out
}

// scanNewest scans the only segment that can have unsynced writes. It syncs them first, because Open treats every entry
// that it finds as durable.
func (ld *loaded) scanNewest(k link, flag int, tolerate bool) scanned {
	if flag == os.O_RDWR && !k.lost() && !ld.closedAt(k.hdr) {
		if err := syncAndDropCache(k.file); err != nil {
			return scanned{err: err}
		}
	}
	return ld.scan(k, tolerate)
}

// closedAt reports whether the log was closed cleanly with this segment as its
// newest. If so, the page cache matches the disk, and the mark has the exact
// end.
func (ld *loaded) closedAt(hdr segmentHeader) bool {
	return ld.m.closed && ld.markErr == nil && ld.m.newest == hdr.number && ld.m.gen == hdr.gen && hdr.kind != kindRepair
}

// add appends a scanned segment. It must be called in the order of the chain.
func (ld *loaded) add(r scanned) {
	if n := len(ld.segs); n > 0 {
		ld.segs[n-1].prepended = r.seg.leftRoom()
	}
	ld.segs = append(ld.segs, r.seg)
	ld.lastTerm = r.lastTerm
	if !r.seg.indexed {
		ld.entries += uint64(r.seg.n)
	}

	if r.torn.torn {
		ld.torn = true
		ld.tornAt = Recovery{
			TornBytes:  int64(r.torn.tornBlocks) * blockSize,
			TornFile:   r.seg.path,
			TornOffset: int64(r.seg.end) * blockSize,
		}
	}
	if r.openEnd != nil {
		ld.openEnd = r.openEnd
	}
}

func (ld *loaded) close() {
	for _, seg := range ld.segs {
		_ = seg.file.release()
	}
}

// scan verifies one segment. On success, the segment takes ownership of k.file.
func (ld *loaded) scan(k link, tolerate bool) scanned {
	seg := &segment{segmentHeader: k.hdr, path: k.path}
	if k.lost() {
		return ld.lose(seg, k)
	}

	sc, err := newScanner(k.file, k.path, k.hdr)
	if err != nil {
		return scanned{err: err}
	}
	sc.sealedAt = k.sealedAt
	sc.noTear = ld.markErr

	// The mark's end is a block number in the segment that it names. A repair rewrites the file, which may move its batches.
	if ld.m.newest == k.hdr.number && k.hdr.kind != kindRepair {
		sc.markEnd = ld.m.end
		sc.closed = ld.closedAt(k.hdr)
	}

	// scan stops at the first damage. salvage goes on past it, so that only the entries that are really lost need a repair.
	out, err := sc.scan(k.liveEnd)
	var damage *DamageError
	if tolerate && errors.As(err, &damage) {
		out, err = sc.salvage(k.liveEnd, damage)
	}
	if err != nil {
		return scanned{err: err}
	}

	seg.file = shareFile(k.file)
	seg.adopt(&out, k.rebuilt, damage)
	if k.liveEnd > 0 {
		seg.end = k.sealedAt
	}

	r := scanned{seg: seg, lastTerm: out.lastTerm, torn: out.torn}
	if out.open {
		r.openEnd = openFrom(seg, damage)
	}
	return r
}

// lose fills in a segment whose file is lost, marking all its entries as damaged.
func (ld *loaded) lose(seg *segment, k link) scanned {
	seg.unsound = true
	seg.end = max(k.sealedAt, 1)
	seg.offsets = []uint32{blockData}

	// No later header says where the newest segment ended, so the number of its lost entries is unknown.
	if k.liveEnd == 0 {
		seg.blocks = max(ld.m.end, 1)
		return scanned{seg: seg, lastTerm: seg.prevTerm, openEnd: openFrom(seg, k.rebuilt)}
	}

	seg.blocks = k.sealedAt
	n := k.liveEnd - k.hdr.start
	if n > maxLost {
		return scanned{err: k.rebuilt}
	}

	seg.n = int(n)
	seg.offsets = make([]uint32, n+1)
	for i := range seg.offsets {
		seg.offsets[i] = blockData
	}

	d := damageOf(k.rebuilt)
	d.First, d.Last = k.hdr.start, k.liveEnd-1
	seg.damage = []Damage{d}
	return scanned{seg: seg}
}

// openFrom describes the loss of an unknown number of entries after the last one in seg.
func openFrom(seg *segment, cause *DamageError) *Damage {
	d := damageOf(cause)
	d.First = seg.next()
	d.OpenEnd = true
	return &d
}

// adopt stores the result of a scan or a salvage.
func (s *segment) adopt(out *found, rebuilt, cause *DamageError) {
	s.offsets = out.offsets
	s.n = out.n
	s.end = max(out.end, 1)

	s.damage = nil
	s.unsound = out.unsound || rebuilt != nil
	if rebuilt != nil {
		s.damage = append(s.damage, damageOf(rebuilt))
	}
	if cause != nil && cause != rebuilt && len(out.damage) == 0 && !out.open {
		s.damage = append(s.damage, damageOf(cause))
	}
	s.damage = append(s.damage, out.damage...)
}

// stuck returns the damage in the newest segment, which prevents appending, or nil if there is none.
func (ld *loaded) stuck() *DamageError {
	if len(ld.segs) == 0 {
		return nil
	}

	tail := ld.segs[len(ld.segs)-1]
	switch {
	case ld.openEnd != nil:
		return ld.openEnd.damageError(ld.openEnd.First)
	case len(tail.damage) > 0:
		return tail.damage[0].damageError(tail.damage[0].First)
	case tail.unsound:
		return &DamageError{File: tail.path, Kind: DamageBlock, Index: tail.next()}
	}
	return nil
}

// syncAndDropCache makes the previous process's writes durable, and then drops the cached pages. After a failed
// fsync, the cache may hold data that never reached the disk.
func syncAndDropCache(f vfs.File) error {
	if err := f.Sync(); err != nil {
		return fmt.Errorf("wal: %w", err)
	}
	return dropCache(f)
}

func dropCache(f vfs.File) error {
	if d, ok := f.(vfs.CacheDropper); ok {
		if err := d.DropCache(); err != nil {
			return fmt.Errorf("wal: %w", err)
		}
	}
	return nil
}
