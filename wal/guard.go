package wal

import (
	"fmt"
	"sync/atomic"

	"penstock/internal/vfs"
	"penstock/internal/watchdog"
)

// fuse is the fail-stop of I11: it blows once, with the first error, and stays
// blown. Nothing here ever tries a failed operation again: a failed fsync may
// have thrown the pages away, so a second one that succeeds proves nothing.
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

// blow records the first failure and reports it; it returns the recorded one.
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

// begin takes the writer's turn: StoreLogs, DeleteRange, Reset and Close run
// one at a time, and none before the last is durable (drain). A turn and not a
// mutex, so that callers behind a write that hangs get their error too. The
// turn is held across I/O; Log.mu never is.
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

func (l *Log) end() {
	<-l.turn
}

// usable reports whether calls may go on.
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
