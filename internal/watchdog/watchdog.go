// Package watchdog detects operations that take too long, counting only time in which the process ran.
//
// It measures in ticks of a tenth of the limit, at most one second each. Very late ticks are ignored, so that a stopped,
// starved or suspended process does not blame its disk for the pause.
//
// The callback runs at most once and never before the limit. In a running process it is at most about two
// ticks late. A watch costs one timer and no goroutine. It does not stop the operation; callers exit (I11).
package watchdog

import (
	"sync"
	"time"
)

const maxTick = time.Second

// Watch is one operation that is being watched.
type Watch struct {
	limit   time.Duration
	tick    time.Duration
	expired func()
	now     func() time.Time

	mu      sync.Mutex
	timer   *time.Timer // nil once stopped or expired
	armedAt time.Time   // when the timer was set
	running time.Duration
}

// Start calls expired, from a goroutine of its own, once the process has been running for limit, unless Stop
// is called first. Use a limit of at least 50 ms, because timers are only accurate to about a millisecond, and
// much shorter ticks would all be ignored as late.
func Start(limit time.Duration, expired func()) *Watch { return start(limit, expired, time.Now) }

func start(limit time.Duration, expired func(), now func() time.Time) *Watch {
	w := &Watch{limit: limit, tick: min(max(limit/10, 1), maxTick), expired: expired, now: now}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.armedAt = now()
	w.timer = time.AfterFunc(w.tick, w.onTick)
	return w
}

// Stop ends the watch. A callback that was already triggered may still run.
func (w *Watch) Stop() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.timer != nil {
		w.timer.Stop()
		w.timer = nil
	}
}

func (w *Watch) onTick() {
	if w.advance() {
		w.expired()
	}
}

// advance counts the time since the last tick, and reports whether the limit has just been reached. If not, it arms
// the timer again, unless the watch was stopped.
func (w *Watch) advance() bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.timer == nil {
		return false
	}

	now := w.now()
	// Allow two ticks, because timers fire a little late in a busy process.
	if since := now.Sub(w.armedAt); since <= 2*w.tick {
		w.running += since
	}
	if w.running >= w.limit {
		w.timer = nil
		return true
	}

	w.armedAt = now
	w.timer.Reset(w.tick)
	return false
}
