package wal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"time"
)

// appended tells the keeper about new entries. Only the first append after a mark wakes it, so an acknowledgement
// costs one atomic operation.
func (l *Log) appended() {
	if l.dirty.CompareAndSwap(false, true) {
		poke(l.wake)
	}
}

// hurry makes the keeper write a mark and remove obsolete files now.
func (l *Log) hurry() {
	l.urgent.Store(true)
	poke(l.wake)
}

// poke wakes a goroutine that waits on a channel of capacity 1.
func poke(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// keep is the keeper's goroutine. It writes the mark at most once per interval, including after the last append,
// removes dropped segments and writes indexes. Open starts it, and Close stops it. It may block on the disk, within
// the stall limit.
func (l *Log) keep() {
	defer l.loops.Done()
	for {
		select {
		case <-l.wake:
		case <-l.closed:
			return
		case <-l.fuse.blown:
			return
		}

		if !l.urgent.Load() && !l.pause(l.cfg.MarkInterval) {
			return
		}

		if l.reclaim() != nil {
			return // the fuse has reported the error
		}
		l.writeIndexes()
	}
}

// pause waits for d, or until there is urgent work. It returns false if the log is closed or has failed.
func (l *Log) pause(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			return true
		case <-l.wake:
			if l.urgent.Load() {
				return true
			}
		case <-l.closed:
			return false
		case <-l.fuse.blown:
			return false
		}
	}
}

// reclaim is tidy for callers without the turn. It waits for any other such call, which may still be removing files.
func (l *Log) reclaim() error {
	l.reclaiming.Lock()
	defer l.reclaiming.Unlock()
	return l.tidy()
}

// tidy updates the mark, and then retires the segments dropped earlier. The order matters, because a missing file
// counts as damage while a slot of the mark requires it.
func (l *Log) tidy() error {
	l.urgent.Store(false)
	obsolete, err := l.markNow(true)
	if err != nil {
		return err
	}

	for _, seg := range obsolete {
		l.retire(seg)
	}
	return nil
}

// markNow writes the mark if it has changed. With take it also returns the obsolete segments. They all left the chain
// before this mark.
func (l *Log) markNow(take bool) (obsolete []*segment, err error) {
	l.markMu.Lock()
	defer l.markMu.Unlock()

	l.dirty.Store(false)
	l.mu.Lock()
	if l.mu.stuck != nil {
		l.mu.Unlock()

		// While the end of the log is damaged, keep the existing mark, which records how long the log should be.
		return nil, nil
	}

	tail := l.mu.segs[len(l.mu.segs)-1]
	m := mark{
		first:     l.mu.segs[0].number,
		newest:    tail.number,
		gen:       tail.gen,
		end:       l.mu.durableEnd,
		lastIndex: l.mu.durable,
		lastTerm:  l.mu.durableTerm,
		head:      tail.copy(),
	}
	if l.mu.owed > m.lastIndex {
		m.lastIndex, m.lastTerm = l.mu.owed, l.mu.owedTerm
	}
	if take {
		obsolete, l.mu.obsolete = l.mu.obsolete, nil
	}
	l.mu.Unlock()

	m.closed = l.closing
	err = l.guard("write mark", func() error {
		if !l.marker.covers(m) {
			if err := l.marker.write(m); err != nil {
				return err
			}
		}
		if len(obsolete) > 0 {
			return l.marker.writeBothSlots()
		}
		return nil
	})
	if err != nil {
		l.mu.Lock()
		l.mu.obsolete = append(obsolete, l.mu.obsolete...) // so that Close releases them
		l.mu.Unlock()
		return nil, err
	}

	return obsolete, nil
}

// removeFile removes a dead file. A failure costs space and nothing else: the
// next Open finds the file dead and tries again.
func (l *Log) removeFile(path string) {
	if err := l.fs.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		l.log.Warn("cannot remove an obsolete log file", "file", path, "error", err)
	}
}

// retire disposes of a dropped segment. The mark must no longer require it. The file becomes a spare if there is
// space, because overwriting existing blocks halves the latency. Otherwise it is removed. A file still held by a
// reader is always removed, because it must not be overwritten.
func (l *Log) retire(seg *segment) {
	// Wait for any repair that is replacing this file, so that we retire the replacement.
	l.placing.Lock()
	defer l.placing.Unlock()

	held := seg.file.held() // no new reader can find the segment, so false is final
	_ = seg.file.release()  // every write to it was synced, or is dead
	l.removeFile(l.indexPath(seg.number))

	if seg.quarantine {
		l.setAside(seg.number, seg.path)
		return
	}
	if !held && l.fullSize(seg.path) && l.recycle(seg.path) {
		return
	}
	l.removeFile(seg.path)
}

// fullSize reports whether the file is as long as a new one. The header cannot
// tell that, because a shorter, repaired file may have replaced the original.
func (l *Log) fullSize(path string) bool {
	info, err := l.fs.Stat(path)
	return err == nil && info.Size() == int64(l.cfg.blocks())*blockSize
}

// recycle turns a dead segment file into a spare. It returns false if the file is still at path, for the caller to remove.
//
// The new name must be durable before the file is reused. Otherwise a crash could bring back the old name with a new
// header, whose generation Open would miss.
func (l *Log) recycle(path string) bool {
	limit := l.cfg.Spares
	if l.space.low.Load() {
		// Disk space is short, so keep only enough for the next segment.
		limit = min(limit, 1)
	}
	if len(l.prep.ready) >= limit || l.usable() != nil {
		return false
	}

	to := filepath.Join(l.dir, spareName(l.prep.seq.Add(1)))
	if err := l.fs.Rename(path, to); err != nil {
		l.log.Warn("cannot reuse a dropped log file", "file", path, "error", err)
		return false
	}
	if l.guard("recycle segment", func() error { return l.fs.SyncDir(l.dir) }) != nil {
		return true // the fuse has reported the error
	}

	select {
	case l.prep.ready <- spare{path: to, blocks: l.cfg.blocks()}:
		l.metrics.recycled.Inc()
		poke(l.prep.taken) // the preparer may be waiting for space to make one
	default: // one was made meanwhile
		l.removeFile(to)
	}
	return true
}
