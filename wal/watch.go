package wal

import (
	"path/filepath"
	"slices"
	"time"
)

const (
	lookEvery = time.Second
	// lookSealed of the sealed segments are looked at each time, in turn; the
	// newest and the mark always.
	lookSealed = 16
)

// watchFiles is the goroutine that notices when a file of the log is taken away
// under it: a flush of a file without a name succeeds, and makes nothing
// durable. So a node acknowledges into it for lookEvery at most, and a look. It
// ends the log as a disk that fails does. Started by Open, stopped by Close;
// may block on the disk, under the same stall limit as any write, and never
// with a lock that an append needs.
func (l *Log) watchFiles() {
	defer l.loops.Done()
	for turn := 0; l.sleep(lookEvery, nil); turn += lookSealed {
		if l.checkFiles(turn) != nil {
			return // the fuse has reported the error
		}
	}
}

func (l *Log) checkFiles(turn int) error {
	l.placing.Lock() // no file of the chain is renamed or removed by the log itself meanwhile
	defer l.placing.Unlock()
	l.mu.RLock()
	segs := slices.Clone(l.mu.segs)
	l.mu.RUnlock()
	if len(segs) == 0 {
		return nil // a new log's first file is not made yet: on a slow disk that takes longer than lookEvery
	}
	sealed, looked := segs[:len(segs)-1], segs[len(segs)-1:]
	for i := range min(lookSealed, len(sealed)) {
		looked = append(looked, sealed[(turn+i)%len(sealed)])
	}
	return l.guard("check the log's files", func() error {
		if err := l.marker.place.CheckFile(l.fs.Stat, filepath.Join(l.dir, markName), l.marker.file); err != nil {
			return err
		}
		for _, seg := range looked {
			if seg.file == nil {
				continue // lost, and told as damage
			}
			if err := seg.place.CheckFile(l.fs.Stat, seg.path, seg.file); err != nil {
				return err
			}
		}
		return nil
	})
}
