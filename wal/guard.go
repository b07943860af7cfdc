package wal

import (
	"fmt"
	"sync/atomic"

	"penstock/internal/vfs"
	"penstock/internal/watchdog"
)

// fuse stops the log permanently at its first disk error (I11). A failed operation is never retried, because a failed fsync
// may have discarded the dirty pages, so a later success proves nothing.
type fuse struct {
	err   atomic.Pointer[error]
	blown chan struct{} // closed when fatal has returned
	fatal func(error)
}

func newFuse(fatal func(error)) *fuse {
	return &fuse{blown: make(chan struct{}), fatal: fatal}
}

// check returns the failure, if there was one. It waits for fatal first, which normally ends the process.
// Otherwise Raft could panic over the error, and the process would end with the wrong exit code.
func (f *fuse) check() error {
	if p := f.err.Load(); p != nil {
		<-f.blown
		return *p
	}
	return nil
}

// blow records the log's first failure and passes it to the fatal handler. It returns that first failure, even on later
// calls.
func (f *fuse) blow(cause error) error {
	err := fmt.Errorf("%w: %w", ErrFailed, cause)
	if !f.err.CompareAndSwap(nil, &err) {
		return f.check()
	}

	defer close(f.blown)
	f.fatal(err)
	return err
}

// guard runs one write or fsync, or a few related ones. An error or a stall blows the fuse. After that no call
// succeeds, even if the disk recovers.
func (l *Log) guard(op string, fn func() error) error {
	return l.guardWait(op, func() error { return ErrStalled }, fn)
}

// guardBeside is guard for a file that is not part of the log yet. A full disk
// is an ordinary error here, because the file can be discarded and written
// again later.
func (l *Log) guardBeside(op string, fn func() error) error {
	var full error
	err := l.guard(op, func() error {
		err := fn()
		if vfs.IsNoSpace(err) {
			full = fmt.Errorf("wal: %s: %w", op, err)
			return nil
		}
		return err
	})
	if err != nil {
		return err
	}
	return full
}

// guardWait is guard for a wait that can time out for other reasons than a hung
// disk. why supplies the reason.
func (l *Log) guardWait(op string, why, fn func() error) error {
	if err := l.fuse.check(); err != nil {
		return err
	}

	watch := watchdog.Start(l.cfg.StallTimeout, func() {
		_ = l.fuse.blow(fmt.Errorf("%s: %w for %s", op, why(), l.cfg.StallTimeout))
	})
	err := fn()
	watch.Stop()
	if err != nil {
		return l.fuse.blow(fmt.Errorf("%s: %w", op, err))
	}
	return l.fuse.check()
}

// begin takes the writer's turn, and waits until all earlier writes are durable. The turn serializes StoreLogs,
// DeleteRange, Reset and Close. It is a channel rather than a mutex, so that callers queued behind a hung write get an
// error too. Unlike Log.mu, it is held across I/O.
func (l *Log) begin() error {
	select {
	case l.turn <- struct{}{}:
	case <-l.fuse.blown:
		return l.fuse.check()
	case <-l.closed:
		return ErrClosed
	}

	if err := l.usable(); err != nil {
		<-l.turn
		return err
	}
	if err := l.drain(); err != nil {
		l.end()
		return err
	}

	return nil
}

// end releases the writer's turn.
func (l *Log) end() {
	<-l.turn
}

// usable returns an error if the log has failed or is closed.
func (l *Log) usable() error {
	if err := l.fuse.check(); err != nil {
		return err
	}
	select {
	case <-l.closed:
		return ErrClosed
	default:
		return nil
	}
}
