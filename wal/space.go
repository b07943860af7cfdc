package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"penstock/internal/vfs"
	"penstock/internal/waitlock"
)

const reserveName = "reserve"

// Shortage says what the file system lacks while Stats reports LowWater.
type Shortage int32

// The shortages.
const (
	OfBytes       Shortage = iota // the free space is below the low-water mark
	OfInodes                      // the file system has free bytes, but no space for another file
	OfQuota                       // the user's disk quota is used up, which the free space does not show
	OfDescriptors                 // the process may open no more files
)

// LackOfSpace returns why the log takes no new events and what ends that, or nil if it takes them.
func (s Stats) LackOfSpace() error {
	switch {
	case !s.LowWater:
		return nil
	case s.Shortage == OfInodes:
		return fmt.Errorf("the log's file system has %d bytes free, but no inodes or other metadata for a new file; check df -i, and delete files that are not Penstock's", s.FreeBytes)
	case s.Shortage == OfQuota:
		return errors.New("the disk quota on the log's file system is used up; raise it, or wait until deliveries have freed space")
	case s.Shortage == OfDescriptors:
		return errors.New("the node has reached its limit of open files; raise ulimit -n")
	}
	return fmt.Errorf("the log's file system is below its low-water mark: %d bytes free, %d required; add disk space, or delete files that are not Penstock's", s.FreeBytes, s.LowWaterBytes)
}

// spaceWatch tracks the free space of the file system.
type spaceWatch struct {
	mu      waitlock.Mutex // held while the reserve file is created or removed
	reserve atomic.Int64   // current size of the reserve file

	free     atomic.Int64 // -1 when not known
	low      atomic.Bool
	shortage atomic.Int32 // a Shortage, while low
	beside   atomic.Int64 // bytes needed by other parts of the node; see NeedBeside
	warned   atomic.Bool  // the failure to create the reserve file has been logged

	// quota is when creating the reserve file last exceeded a disk quota, which the free space does not reflect. It is zero
	// once the file fits. Only watchSpace uses it.
	quota time.Time
}

// quotaRetryInterval is long because each attempt briefly exhausts the quota, which the user's other writers share.
const quotaRetryInterval = time.Minute

// openReserve adopts the reserve file of an earlier run if it has the right size, and otherwise removes it.
func (l *Log) openReserve() error {
	path := filepath.Join(l.dir, reserveName)
	st, err := l.fs.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("wal: %w", err)
	}

	if l.cfg.ReserveBytes > 0 && st.Size() == l.cfg.ReserveBytes {
		l.space.reserve.Store(st.Size())
		return nil
	}

	l.removeFile(path)
	return nil
}

// NeedBeside adds bytes to the low-water mark for other users of the disk, such
// as the next checkpoint and snapshot. The node then rejects new events while
// those still fit.
func (l *Log) NeedBeside(bytes int64) { l.space.beside.Store(max(0, bytes)) }

// lowWater is the free space below which no new events should be taken.
func (l *Log) lowWater() int64 { return l.cfg.LowWaterBytes + l.space.beside.Load() }

// ReleaseReserve deletes the reserve file and reports whether it existed. The
// log calls it when free space falls to a quarter of its own low-water mark, or
// when a new segment does not fit. Other users of the disk must leave the
// released space free (see Stats). The log recreates the file when there is
// space.
func (l *Log) ReleaseReserve() bool {
	l.space.mu.Lock()
	defer l.space.mu.Unlock()

	if l.space.reserve.Load() == 0 {
		return false
	}

	l.space.reserve.Store(0)
	l.removeFile(filepath.Join(l.dir, reserveName))
	l.log.Warn("disk nearly full: reserve released", "bytes", l.cfg.ReserveBytes)
	return true
}

// watchSpace runs in a goroutine from Open until Close. It monitors the free space, and creates and releases the reserve
// file.
func (l *Log) watchSpace() {
	defer l.loops.Done()
	for {
		l.checkSpace()
		if !l.sleep(l.cfg.SpaceCheck, nil) {
			return
		}
	}
}

// measureFreeSpace updates Stats.FreeBytes ahead of the next check, after a change that the caller may want to build on.
func (l *Log) measureFreeSpace() {
	if free, err := vfs.FreeBytes(l.fs, l.dir); err == nil {
		l.space.free.Store(free)
	}
}

func (l *Log) checkSpace() {
	free, err := vfs.FreeBytes(l.fs, l.dir)
	if err != nil {
		l.space.free.Store(-1)
		return
	}

	mark, held := l.cfg.LowWaterBytes, l.space.reserve.Load()
	missing := l.cfg.ReserveBytes - held
	reserveFits := missing > 0 && free-missing >= mark
	if reserveFits && l.prep.noSpace.Load() == nil && time.Since(l.space.quota) >= quotaRetryInterval {
		l.makeReserve()
	} else if held > 0 && free < mark/4 {
		l.ReleaseReserve()
	}

	// Measure again if the reserve file was created or released.
	if l.space.reserve.Load() != held {
		if free, err = vfs.FreeBytes(l.fs, l.dir); err != nil {
			l.space.free.Store(-1)
			return
		}
	}
	l.space.free.Store(free)

	missing = l.cfg.ReserveBytes - l.space.reserve.Load()
	rejected := l.prep.noSpace.Load() != nil || !l.space.quota.IsZero()

	// The space needed to restore the reserve does not count as free. A further margin keeps the state from flapping.
	threshold := l.lowWater()
	low := rejected || free-missing < threshold
	if l.space.low.Load() && !low {
		low = free-missing < threshold+threshold/8
	}

	l.space.shortage.Store(int32(l.shortage(free-missing >= threshold)))
	if l.space.low.Swap(low) != low {
		l.log.Warn("low-water mark of disk space", "low", low, "free", free, "mark", threshold)
	}
}

// shortage tells the cause from the error of the last file that could not be made. Only checkSpace may call it.
func (l *Log) shortage(enoughBytes bool) Shortage {
	var rejected error
	if err := l.prep.noSpace.Load(); err != nil {
		rejected = *err
	}

	switch {
	case !enoughBytes:
		return OfBytes
	case vfs.NoDescriptor(rejected):
		return OfDescriptors
	case errors.Is(rejected, syscall.EDQUOT) || !l.space.quota.IsZero():
		return OfQuota
	case rejected != nil:
		return OfInodes
	}
	return OfBytes
}

// makeReserve writes the reserve. A lack of space for it is no failure of the log.
func (l *Log) makeReserve() {
	l.space.mu.Lock()
	defer l.space.mu.Unlock()

	path := filepath.Join(l.dir, reserveName)
	err := l.writeZeros(path+tmpSuffix, l.cfg.ReserveBytes, l.rest)
	if err == nil {
		err = l.fs.Rename(path+tmpSuffix, path)
	}
	switch {
	case err == nil:
		l.space.reserve.Store(l.cfg.ReserveBytes)
		l.space.warned.Store(false)
		l.space.quota = time.Time{}
		return
	case l.usable() != nil:
		return
	case !vfs.IsNoSpace(err):
		_ = l.fuse.blow(fmt.Errorf("make reserve: %w", err))
		return
	}

	l.removeFile(path + tmpSuffix)
	if errors.Is(err, syscall.EDQUOT) {
		l.space.quota = time.Now()
	}
	if !l.space.warned.Swap(true) {
		l.log.Warn("no space for the reserve", "error", err)
	}
}
