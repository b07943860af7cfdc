package wal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"penstock/internal/vfs"
)

// scrubChunk is how much is read at once in a scrub.
const scrubChunk = 256 << 10

// Scrub reads every sealed segment from disk at up to bytesPerSecond (0 for no
// limit). It returns the damage found and adds it to Damage. It skips the
// newest segment, which Open verified. It begins with the segments that have
// gone unread for longest. The indexes remember that, so scrubs that restarts cut
// short still reach every segment.
//
// It stops at a read error or when ctx ends. Only one scrub runs at a time, but
// all other calls may run concurrently.
func (l *Log) Scrub(ctx context.Context, bytesPerSecond int64) (damage []Damage, err error) {
	if err := l.usable(); err != nil {
		return nil, err
	}

	if !l.scrubbing.CompareAndSwap(false, true) {
		return nil, errors.New("wal: a scrub is running")
	}
	defer l.scrubbing.Store(false)

	limit := rate.NewLimiter(rate.Inf, scrubChunk)
	if bytesPerSecond > 0 {
		limit = rate.NewLimiter(rate.Limit(bytesPerSecond), int(min(max(bytesPerSecond/4, blockSize), scrubChunk)))
	}

	began := time.Now()
	visited := map[uint64]bool{}
	for {
		seg, next := l.scrubNext(visited)
		if seg == nil {
			break
		}
		visited[seg.number] = true

		found, err := l.scrubSegment(ctx, limit, seg, next)
		if err != nil {
			return damage, err
		}
		damage = append(damage, found...)
	}

	l.metrics.scrubPasses.Inc()
	l.metrics.scrubSeconds.Set(time.Since(began).Seconds())
	l.log.Info("log scrubbed", "damages", len(damage), "took", time.Since(began).Round(time.Millisecond).String())
	return damage, nil
}

// Recheck scrubs the segment of one entry immediately, even during a Scrub.
// Call it after a read returned a *DamageError. If the segment is the newest,
// Recheck seals it first. An index outside the log is not an error.
func (l *Log) Recheck(ctx context.Context, index uint64) ([]Damage, error) {
	if err := l.seal(index); err != nil {
		return nil, err
	}

	l.mu.RLock()
	if index <= l.mu.base || index > l.mu.last {
		l.mu.RUnlock()
		return nil, nil
	}

	seg := l.findLocked(index)
	i := slices.Index(l.mu.segs, seg)
	if seg.damagedAt(index) != nil || i == len(l.mu.segs)-1 {
		defer l.mu.RUnlock()
		return slices.Clone(seg.damage), nil
	}

	next := l.mu.segs[i+1]
	seg.file.acquire()
	l.mu.RUnlock()

	// Remove the index first, in case the process ends before the scrub does.
	l.forgetIndex(seg.number)
	return l.scrubSegment(ctx, rate.NewLimiter(rate.Inf, scrubChunk), seg, next)
}

// seal opens a new segment when index is in the newest one.
func (l *Log) seal(index uint64) error {
	if err := l.begin(); err != nil {
		return err
	}
	defer l.end()

	tail := l.tail()
	if index < tail.start || index >= tail.next() || l.checkAppendable() != nil {
		return nil
	}
	return l.roll(0)
}

// scrubNext returns the sealed segment that has gone unread for longest, with its file held, and its successor.
// It skips visited segments, and those with known damage.
func (l *Log) scrubNext(visited map[uint64]bool) (oldest, next *segment) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	for i, seg := range l.mu.segs[:len(l.mu.segs)-1] {
		if seg.intact() && !visited[seg.number] && (oldest == nil || seg.unreadSince() < oldest.unreadSince()) {
			oldest, next = seg, l.mu.segs[i+1]
		}
	}

	if oldest != nil {
		oldest.file.acquire()
	}
	return oldest, next
}

func (s *segment) unreadSince() int64 { return cmp.Or(s.scrubbedAt, s.created) }

// scrubSegment verifies one sealed segment, and releases the caller's reference to its file.
func (l *Log) scrubSegment(ctx context.Context, limit *rate.Limiter, seg, next *segment) ([]Damage, error) {
	defer func() { _ = seg.file.release() }()

	// Verify what is on the disk, not what is in the page cache.
	if err := dropCache(seg.file.File); err != nil {
		return nil, err
	}

	slow := &slowFile{File: seg.file, ctx: ctx, limit: limit, l: l}
	cause := l.scrubHeader(slow, seg)

	sc, err := newScanner(slow, seg.path, seg.segmentHeader)
	if err != nil {
		return nil, err
	}
	k := link{hdr: seg.segmentHeader, path: seg.path, file: slow}
	if err := connect(&k, next.segmentHeader); err != nil {
		return nil, err // unreachable, because both headers come from memory
	}
	sc.sealedAt = k.sealedAt

	out, err := sc.scan(k.liveEnd)
	var damage *DamageError
	if errors.As(err, &damage) {
		out, err = sc.salvage(k.liveEnd, damage)
		if cause == nil {
			cause = damage
		}
	}
	if err != nil {
		return nil, err
	}

	if cause == nil {
		l.foundIntact(seg)
		return nil, nil
	}

	found := l.scrubbed(seg, &out, cause)
	l.forgetIndex(seg.number)
	return found, nil
}

// foundIntact records the time of a scrub, and has the keeper write it to the index.
func (l *Log) foundIntact(seg *segment) {
	l.mu.Lock()
	seg.scrubbedAt = time.Now().UnixNano()
	seg.indexed = false
	l.mu.Unlock()

	if l.cfg.Indexes {
		l.hurry()
	}
}

// scrubHeader reads block 0 again, through the name of the file.
func (l *Log) scrubHeader(f vfs.File, seg *segment) *DamageError {
	k, err := openLink(l.fs, seg.path, seg.number, seg.openFlag())
	var damage *DamageError
	if errors.As(err, &damage) {
		return damage
	}
	if err != nil {
		return nil // leave I/O errors to the scan
	}
	defer func() { _ = k.file.Close() }()

	if k.hdr != seg.segmentHeader {
		return &DamageError{
			File:  seg.path,
			Kind:  DamageHeader,
			Index: seg.start,
			Err:   fmt.Errorf("the header has changed since the file was opened"),
		}
	}
	return nil
}

// scrubbed records a scrub's findings in the segment, unless it was dropped or repaired meanwhile. It takes the
// turn, because a running repair relies on the earlier findings.
func (l *Log) scrubbed(seg *segment, out *found, cause *DamageError) []Damage {
	if l.begin() != nil {
		return nil
	}
	defer l.end()

	l.mu.Lock()
	defer l.mu.Unlock()

	for i, at := range l.mu.segs {
		if at != seg || i == len(l.mu.segs)-1 {
			continue
		}

		var header *DamageError
		if cause.Kind == DamageHeader || cause.Kind == DamageMissing {
			header = cause
		}
		now := segment{segmentHeader: seg.segmentHeader}
		now.adopt(out, header, cause)
		now.cutLocked(seg.next()) // a suffix may have gone meanwhile

		seg.offsets = now.offsets
		seg.n = now.n
		seg.damage = now.damage
		seg.unsound = true

		l.metrics.scrubDamages.Add(float64(len(seg.damage)))
		for _, d := range seg.damage {
			l.log.Error("log is damaged", "damage", d.String())
		}
		return append([]Damage(nil), seg.damage...)
	}
	return nil
}

// slowFile limits the rate of a scrub's reads.
type slowFile struct {
	vfs.File
	ctx   context.Context
	limit *rate.Limiter
	l     *Log
}

func (f *slowFile) ReadAt(p []byte, off int64) (n int, err error) {
	for n < len(p) {
		chunk := p[n:min(len(p), n+f.limit.Burst())]
		if err := f.limit.WaitN(f.ctx, len(chunk)); err != nil {
			return n, fmt.Errorf("scrub: %w", err)
		}
		if err := f.l.usable(); err != nil {
			return n, err
		}

		k, err := f.File.ReadAt(chunk, off+int64(n))
		f.l.metrics.scrubBytes.Add(float64(k))
		n += k
		if err != nil {
			return n, err
		}
	}
	return n, nil
}
