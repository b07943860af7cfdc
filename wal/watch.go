package wal

import (
	"path/filepath"
	"slices"
	"time"
)

const (
	fileCheckInterval = time.Second

	// sealedPerCheck is how many sealed segments each check covers, in rotation. The newest segment and the mark are always
	// checked.
	sealedPerCheck = 16
)

// watchFiles fails the log, as a disk error would, if another process removes one of its files. Syncing an unlinked file
// succeeds but makes nothing durable, so this limits such false acknowledgements to fileCheckInterval plus the duration of one
// check.
//
// It runs in a goroutine from Open until Close. It may block on the disk, within the stall limit, but never while holding a
// lock that appends need.
func (l *Log) watchFiles() {
	defer l.loops.Done()
	for cursor := 0; l.sleep(fileCheckInterval, nil); cursor += sealedPerCheck {
		if l.checkFiles(cursor) != nil {
			return // the fuse has reported the error
		}
	}
}

func (l *Log) checkFiles(cursor int) error {
	// Keep the log itself from renaming or removing files during the check.
	l.placing.Lock()
	defer l.placing.Unlock()

	l.mu.RLock()
	segs := slices.Clone(l.mu.segs)
	l.mu.RUnlock()
	if len(segs) == 0 {
		return nil // a new log's first file is not made yet: on a slow disk that takes longer than fileCheckInterval
	}

	sealed, toCheck := segs[:len(segs)-1], segs[len(segs)-1:]
	for i := range min(sealedPerCheck, len(sealed)) {
		toCheck = append(toCheck, sealed[(cursor+i)%len(sealed)])
	}

	return l.guard("check the log's files", func() error {
		if err := l.marker.place.CheckFile(l.fs.Stat, filepath.Join(l.dir, markName), l.marker.file); err != nil {
			return err
		}

		for _, seg := range toCheck {
			if seg.file == nil {
				continue // already reported as damage
			}
			if err := seg.place.CheckFile(l.fs.Stat, seg.path, seg.file); err != nil {
				return err
			}
		}
		return nil
	})
}
