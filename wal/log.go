package wal

import (
	"io"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/internal/vfs"
	"penstock/internal/waitlock"
)

var (
	_ raft.LogStore          = (*Log)(nil)
	_ raft.MonotonicLogStore = (*Log)(nil)
)

// Log is an open log. All methods may be called from any goroutine: Raft
// stores from its main goroutine, compacts from its snapshot goroutine, reads
// from one goroutine per follower, and the node moves the floor meanwhile.
//
// Three locks, taken in this order and never the other way:
//
//	turn    one writer at a time; held across I/O (guard.go)
//	markMu  one mark at a time; held across I/O
//	mu      memory only; never held across I/O, so reads never wait for a disk write
type Log struct {
	dir      string
	cfg      Config
	fs       *vfs.KeepingFS
	log      *slog.Logger
	metrics  *metrics
	lock     io.Closer
	recovery Recovery
	fsyncs   recentFsyncs

	fuse   *fuse
	closed chan struct{} // closed by Close, with the turn held
	turn   chan struct{} // capacity 1; sending takes the writer's turn
	loops  sync.WaitGroup

	prep        preparer
	space       spaceWatch
	quarantined int // quarantined files found by Open

	wake      chan struct{} // wakes the keeper; capacity 1
	dirty     atomic.Bool   // an append since the last mark; the first one wakes the keeper
	urgent    atomic.Bool   // the keeper need not wait for the interval
	scrubbing atomic.Bool   // one scrub at a time

	flushes  chan flushJob // what AppendLogs wrote, for the flusher; capacity 1
	durable  atomic.Uint64 // mu.durable, to be read without mu
	unsynced atomic.Int64  // when the unsynced batch was written, in ns since epoch; 0 if there is none
	epoch    time.Time     // for unsynced

	// Only touched with the turn held.
	writer struct {
		enc    encoder
		gen    uint32 // highest generation ever used
		number uint64 // highest segment number ever used
		rolled bool   // the mark does not name the tail yet

		// pending holds the entries given to Repair until their segment is complete.
		pending map[uint64]*raft.Log
	}

	// placing keeps a segment file from being retired while a repair replaces it. It also orders the writing and the
	// removal of an index.
	placing waitlock.Mutex

	// reclaiming is taken before markMu and placing, and never with the turn. See reclaim.
	reclaiming waitlock.Mutex

	markMu  waitlock.Mutex
	marker  *marker // guarded by markMu
	closing bool    // guarded by markMu: the next mark is the last

	mu struct {
		sync.RWMutex
		// segs is the chain, oldest first, never empty; the last one is
		// written to. Invariant: live entries run without gap from base+1 to
		// last, and each segment's live entries start at its start.
		segs     []*segment
		base     uint64 // segs[0].start - 1
		baseTerm uint64
		last     uint64 // == base when empty
		lastTerm uint64 // term of last

		// durable is the last entry covered by an fsync, and durableEnd is the block after it in the newest segment. It
		// equals last, except while a batch from AppendLogs is unsynced. The mark never confirms an unsynced entry.
		durable, durableTerm uint64
		durableEnd           uint32
		synced               chan struct{} // closed when all is durable; nil without waiters

		floor   uint64 // nothing is deleted while this is 0
		allowed uint64 // highest index that Raft allows to be deleted

		// These three are derived from segs; see setSegmentsLocked.
		segBytes       int64
		prependedBytes int64
		prependedLast  uint64

		cache    tailCache
		obsolete []*segment // no longer in the chain; retired after the next mark

		// owed is the log's former last index, after damage was cut off. The mark keeps recording it until the log is that
		// long again.
		owed, owedTerm uint64

		// stuck is why nothing can be appended: the newest segment is damaged.
		stuck *DamageError

		// openEnd is set if an unknown number of entries may be lost from last+1 on.
		openEnd *Damage

		// loose is damage of files that are in no chain.
		loose []Damage
	}
}

// Recovery describes the log as Open found it.
type Recovery struct {
	Fresh       bool   // there was no log: it was created
	First, Last uint64 // as FirstIndex and LastIndex
	LastTerm    uint64
	BaseIndex   uint64
	BaseTerm    uint64
	Segments    int
	Entries     uint64 // entries verified

	TornBytes  int64 // size of the torn batch that was cut off, 0 if none
	TornFile   string
	TornOffset int64
	DeadFiles  int // superseded or dropped segment files that were removed

	MarkIndex   uint64 // last index of the durable mark found
	MarkTerm    uint64
	MarkBadSlot error // one of the mark's two slots was bad
	MarkLost    error // no valid mark: MarkIndex is 0 and the former length is unknown

	Damaged  []Damage // as Damage when the log was opened; only with AllowDamage
	Short    bool     // a cut left the log shorter than MarkIndex; the node must not vote
	Duration time.Duration
}

// Stats is a snapshot of the log's extent.
type Stats struct {
	First, Last         uint64 // as FirstIndex and LastIndex
	LastTerm            uint64
	BaseIndex, BaseTerm uint64
	Floor               uint64
	Allowed             uint64 // highest index that Raft allows to be deleted

	Segments      int
	RetainedBytes int64 // size of the segment files kept
	Spares        int   // segments ready to be used next
	ReserveBytes  int64 // current size of the reserve file
	DiskBytes     int64 // retained, spares and reserve together
	MaxBytes      int64 // Config.MaxBytes
	SegmentBytes  int64 // Config.SegmentBytes

	// CanPrepend is set if the log began with a reset, and has deleted none of the segments that it has appended since.
	CanPrepend     bool
	PrependedBytes int64  // the part of RetainedBytes that DropPrepended can free
	PrependedLast  uint64 // the newest prepended entry, or 0 if there is none

	FreeBytes     int64    // free space at the last check, or -1 if unknown
	LowWaterBytes int64    // the low-water mark, with NeedBeside
	LowWater      bool     // space is short, so new events should be rejected
	Shortage      Shortage // the cause of LowWater

	Quarantined int // quarantined files found by Open
	CacheBytes  int64
}

// AlmostFull reports whether new events will soon be rejected unless old entries are deleted.
func (s Stats) AlmostFull() bool {
	return s.LowWater || (s.MaxBytes > 0 && s.RetainedBytes >= s.MaxBytes/8*7)
}

// IsMonotonic implements raft.MonotonicLogStore: entries never have gaps, and
// after an install Raft removes the whole log.
func (l *Log) IsMonotonic() bool { return true }

// FirstIndex is base + 1, also when the log is empty, with one exception: a
// log that never held anything (base 0, empty) returns 0, as Raft expects of
// a new store. Raft reads it only to compact (where base+1 > last makes the
// range empty), in RecoverCluster, and for a metric.
func (l *Log) FirstIndex() (uint64, error) {
	if err := l.usable(); err != nil {
		return 0, err
	}

	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.firstLocked(), nil
}

func (l *Log) firstLocked() uint64 {
	if l.mu.base == 0 && l.mu.last == 0 {
		return 0
	}
	return l.mu.base + 1
}

// LastIndex returns the last entry's index, or 0 for a new log. If the log has been emptied, it returns the base.
func (l *Log) LastIndex() (uint64, error) {
	if err := l.usable(); err != nil {
		return 0, err
	}

	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.last, nil
}

// Base is (index, term) just below the first entry; index is 0 or at least 2. Only Prepend and Reset can lower it.
func (l *Log) Base() (index, term uint64) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.mu.base, l.mu.baseTerm
}

// GetLog reads one entry. Outside [base+1, last] it returns exactly
// raft.ErrLogNotFound, which Raft compares with ==. The base is not an entry,
// and only Base returns its term. Data and Extensions are shared: read only.
// Damage is a *DamageError.
func (l *Log) GetLog(index uint64, out *raft.Log) error {
	p, err := l.locate(index, out)
	if err != nil || p.seg == nil {
		return err
	}
	return p.read(out)
}

// headFrom is the size from which GetHead leaves a record on the disk.
const headFrom = 2 * blockSize

// GetHead is like GetLog, but leaves the payload of a large, uncached entry on
// disk, unverified. It returns the number of unread bytes; 0 means that out is
// complete.
func (l *Log) GetHead(index uint64, out *raft.Log) (left int, err error) {
	p, err := l.locate(index, out)
	if err != nil || p.seg == nil {
		return 0, err
	}
	if p.end-p.pos < headFrom {
		return 0, p.read(out)
	}

	h, err := p.head()
	if err != nil {
		return 0, err
	}

	*out = raft.Log{}
	left = h.payload()
	h.dataLen = 0
	h.extLen = 0
	h.fill(out, nil)
	return left, nil
}

// locate fills out and returns the zero place if the entry is in memory. Otherwise it returns the entry's place on disk,
// which the caller must read in order to release the file.
func (l *Log) locate(index uint64, out *raft.Log) (place, error) {
	if err := l.usable(); err != nil {
		return place{}, err
	}

	l.mu.RLock()
	defer l.mu.RUnlock()
	switch {
	case index <= l.mu.base || index > l.mu.last:
		return place{}, raft.ErrLogNotFound
	case l.mu.cache.get(index, out):
		return place{}, nil
	}

	seg := l.findLocked(index)
	if d := seg.damagedAt(index); d != nil {
		return place{}, d.damageError(index)
	}

	p := place{seg: seg, file: seg.file, index: index}
	p.pos, p.end = seg.span(index)
	p.file.acquire()
	return p, nil
}

// place is an entry's location on disk. It holds a reference to the file, and must be read exactly once.
type place struct {
	seg      *segment
	file     *sharedFile
	index    uint64
	pos, end int
}

func (p place) read(out *raft.Log) error {
	defer p.release()
	h, payload, err := readRecord(p.file, p.seg.path, p.index, p.pos, p.end)
	if err != nil {
		return err
	}

	h.fill(out, payload)
	return nil
}

func (p place) head() (recordHeader, error) {
	defer p.release()
	return readHead(p.file, p.seg.path, p.index, p.pos, p.end)
}

func (p place) release() { _ = p.file.release() } // a reader can ignore the close error

// findLocked returns the segment that holds a live index.
func (l *Log) findLocked(index uint64) *segment {
	lo, hi := 0, len(l.mu.segs)
	for hi-lo > 1 {
		if mid := (lo + hi) / 2; l.mu.segs[mid].start <= index {
			lo = mid
		} else {
			hi = mid
		}
	}
	return l.mu.segs[lo]
}

// Recovery returns the findings of Open.
func (l *Log) Recovery() Recovery { return l.recovery }

// Stats returns the current statistics, even after a failure or Close.
func (l *Log) Stats() Stats {
	l.mu.RLock()
	defer l.mu.RUnlock()

	s := Stats{
		First:         l.firstLocked(),
		Last:          l.mu.last,
		LastTerm:      l.mu.lastTerm,
		BaseIndex:     l.mu.base,
		BaseTerm:      l.mu.baseTerm,
		Floor:         l.mu.floor,
		Allowed:       l.mu.allowed,
		Segments:      len(l.mu.segs),
		RetainedBytes: l.mu.segBytes,
		CacheBytes:    l.mu.cache.bytes,
	}
	for _, seg := range l.mu.obsolete {
		s.RetainedBytes += seg.bytes()
	}

	s.CanPrepend = len(l.mu.segs) > 0 && l.mu.segs[0].leftRoom() // the metrics may ask before there is a segment
	s.PrependedBytes, s.PrependedLast = l.mu.prependedBytes, l.mu.prependedLast

	s.Spares = len(l.prep.ready)
	s.ReserveBytes = l.space.reserve.Load()
	s.DiskBytes = s.RetainedBytes + int64(s.Spares)*l.cfg.SegmentBytes + s.ReserveBytes
	s.MaxBytes, s.SegmentBytes = l.cfg.MaxBytes, l.cfg.SegmentBytes

	s.FreeBytes = l.space.free.Load()
	s.LowWater = l.space.low.Load()
	s.Shortage = Shortage(l.space.shortage.Load())
	s.LowWaterBytes = l.lowWater()
	s.Quarantined = l.quarantined

	return s
}

// setSegmentsLocked replaces the chain. It sums up its size here, because ingest asks for that with every request.
func (l *Log) setSegmentsLocked(segs []*segment) {
	l.mu.segs = segs
	l.mu.segBytes, l.mu.prependedBytes, l.mu.prependedLast = 0, 0, 0
	for _, seg := range segs {
		l.mu.segBytes += seg.bytes()
		if seg.prepended {
			l.mu.prependedBytes += seg.bytes()
			l.mu.prependedLast = seg.next() - 1
		}
	}
}

func clampCache(bytes int64) int64 { return min(max(bytes, 0), math.MaxInt64/2) }

// SizeFrom returns the bytes of disk that the entries from index on occupy, or
// 0 if there are none. It counts whole blocks and the unused ends of sealed
// segments. An entry that was appended alone occupies at least 4 KiB.
func (l *Log) SizeFrom(index uint64) (bytes int64) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	if max(index, 1) > l.mu.last {
		return 0
	}

	for i := len(l.mu.segs) - 1; i >= 0; i-- {
		seg := l.mu.segs[i]
		end := seg.bytes()
		if i == len(l.mu.segs)-1 {
			end = int64(seg.end) * blockSize
		}

		if index > seg.start {
			pos, _ := seg.span(index)
			return bytes + end - int64(pos/blockData)*blockSize
		}

		bytes += end
		if index == seg.start {
			break
		}
	}
	return bytes
}
