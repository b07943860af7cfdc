package wal

import (
	"errors"
	"time"
)

// closeTimeout is how long Close waits, after a failure, for goroutines that may
// hang in the disk.
const closeTimeout = time.Second

// Close waits for calls in progress, writes a final mark, stops the goroutines
// and unlocks the directory. It is idempotent.
func (l *Log) Close() error {
	err := l.begin()
	if errors.Is(err, ErrClosed) {
		return nil
	}

	if err == nil {
		defer l.end()

		// All stored entries are synced, and holding the turn until the log is shut keeps more from following.
		l.markMu.Lock()
		l.closing = true
		l.markMu.Unlock()

		err = l.tidy()
	}

	// A failure has already been reported through Config.Fatal, so only release the resources.
	if errors.Is(err, ErrFailed) {
		err = nil
	}

	return errors.Join(err, l.shut())
}

// shut stops the goroutines and closes the files.
func (l *Log) shut() error {
	l.mu.Lock()
	select {
	case <-l.closed:
		l.mu.Unlock()
		return nil
	default:
	}
	close(l.closed)
	l.mu.Unlock()

	l.waitLoops()

	l.mu.Lock()
	segs := append(append([]*segment(nil), l.mu.segs...), l.mu.obsolete...)
	l.mu.Unlock()
	l.metrics.unregister(l.cfg.Registerer)

	var errs []error
	for _, seg := range segs {
		errs = append(errs, seg.file.release())
	}
	if l.marker != nil {
		errs = append(errs, l.marker.file.Close())
	}
	return errors.Join(append(errs, l.lock.Close(), l.fs.Close())...)
}

func (l *Log) waitLoops() {
	done := make(chan struct{})
	go func() { l.loops.Wait(); close(done) }()

	if l.fuse.check() == nil {
		<-done
		return
	}

	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
}
