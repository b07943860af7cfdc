//go:build linux

package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
)

// ErrNoWallClock means that this machine cannot give a process its own wall clock.
var ErrNoWallClock = errors.New("no process can have a wall clock of its own here")

// WallClocks returns nil if this machine supports per-process wall clocks. It tests this once.
var WallClocks = sync.OnceValue(func() error {
	argv := []string{"/bin/sleep", "60"}
	p := NewProcess("wall clock", "", os.DevNull, nil, argv)
	p.Clock = NewWallClock(argv[0], time.Hour)
	if err := p.Start(); errors.Is(err, ErrNoWallClock) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: %w", ErrNoWallClock, err)
	}

	stepErr := p.Clock.Step(0)
	if _, err := p.Kill(context.Background()); err != nil {
		return err
	}
	if stepErr != nil {
		return fmt.Errorf("%w: %w", ErrNoWallClock, stepErr)
	}
	return nil
})

// WallClock is the wall clock of one process at a time: the machine's plus an offset. The offset outlives the process, so
// that a node that is started again finds its clock as the last process left it, as on a machine of its own. Monotonic
// time is the machine's, always.
//
// A static Go program reads the time through the vDSO, past every library that could be preloaded. So the process is
// stopped at its exec, and clock_gettime in its own copy of the vDSO is replaced. Safe for concurrent use.
type WallClock struct {
	binary string

	mu     sync.Mutex
	offset time.Duration
	pid    int   // 0: no process has it
	place  int64 // address of the offset in that process
}

// NewWallClock prepares a clock for binary. Wrappers executed before it, such as nsenter, keep the machine's
// clock. The offset is truncated to whole seconds.
func NewWallClock(binary string, offset time.Duration) *WallClock {
	return &WallClock{binary: binary, offset: offset.Truncate(time.Second)}
}

// Offset returns how far the clock is ahead of the machine's.
func (c *WallClock) Offset() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.offset
}

// Step sets the clock to the machine's plus offset, at once, in the running process too.
func (c *WallClock) Step(offset time.Duration) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	offset = offset.Truncate(time.Second)
	if c.pid != 0 {
		if err := pokeOffset(c.pid, c.place, c.offset, offset); err != nil {
			return fmt.Errorf("step the wall clock of process %d: %w", c.pid, err)
		}
	}
	c.offset = offset
	return nil
}

// take installs the clock in a process that the calling thread started under ptrace, and detaches from it.
func (c *WallClock) take(pid int) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	want, err := os.Stat(c.binary)
	if err != nil {
		return err
	}

	place, err := giveClock(pid, want, c.offset)
	if err != nil {
		return fmt.Errorf("a wall clock for process %d: %w", pid, err)
	}

	c.pid, c.place = pid, place
	return nil
}

// drop forgets the process after it has exited.
func (c *WallClock) drop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pid = 0
}
