// Package chaos makes the process kill itself with SIGKILL at a random moment, preferably a dangerous one.
// Operators can use it to verify that their cluster survives crashes. Only PENSTOCK_CHAOS_MODE=yes enables
// it, and the process then logs a warning.
//
// Tests choose the moment with PENSTOCK_CHAOS_MODE_TRIGGER=FILE. The first process to reach the point named
// in FILE deletes the file and kills itself.
//
// When disabled, Point costs one atomic load. The package never kills another process and restarts nothing.
package chaos

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Defaults of PENSTOCK_CHAOS_MODE_MIN and _MAX, the range of the delay between start and kill.
const (
	defaultMin = 15 * time.Second
	defaultMax = 60 * time.Second

	// maxPointWait is how long an armed process waits for a Point, at most, before it kills itself anyway.
	maxPointWait = 3 * time.Second

	// An armed process dies at a Point with probability 1/oneIn, so that rarer points are hit too.
	oneIn = 8
)

// Mode is the state of chaos mode in this process.
type Mode struct {
	log     *slog.Logger
	kill    func()
	trigger string // the file that names the point to die at; "" means a random moment

	armed atomic.Bool
	once  sync.Once
	stop  chan struct{}
	done  chan struct{}
}

var active atomic.Pointer[Mode]

// Point marks a dangerous moment, e.g. "wal.before_fsync". It does nothing unless chaos mode is on and due.
func Point(name string) {
	m := active.Load()
	switch {
	case m == nil:
	case m.trigger != "":
		m.killIfTriggered(name)
	case m.armed.Load() && rand.IntN(oneIn) == 0:
		m.end(name)
	}
}

// killIfTriggered kills the process if the trigger file names this point and this process manages to delete it.
func (m *Mode) killIfTriggered(name string) {
	b, err := os.ReadFile(m.trigger)
	if err == nil && strings.TrimSpace(string(b)) == name && os.Remove(m.trigger) == nil {
		m.end(name)
	}
}

// Settings is the configuration read from the environment.
type Settings struct {
	On       bool
	Min, Max time.Duration
	// Trigger is the path of a file that names the point to die at. If set, Min and Max are ignored.
	Trigger string
}

// FromEnv reads PENSTOCK_CHAOS_MODE (yes or nothing), PENSTOCK_CHAOS_MODE_MIN and _MAX (seconds, or a
// duration with its unit) and PENSTOCK_CHAOS_MODE_TRIGGER (a file).
func FromEnv(getenv func(string) string) (Settings, error) {
	s := Settings{Min: defaultMin, Max: defaultMax}
	switch v := getenv("PENSTOCK_CHAOS_MODE"); v {
	case "":
		return s, nil
	case "yes":
		s.On = true
		s.Trigger = getenv("PENSTOCK_CHAOS_MODE_TRIGGER")
	default:
		return s, fmt.Errorf("PENSTOCK_CHAOS_MODE: %q: want yes, or leave it out", v)
	}

	for name, to := range map[string]*time.Duration{"PENSTOCK_CHAOS_MODE_MIN": &s.Min, "PENSTOCK_CHAOS_MODE_MAX": &s.Max} {
		v := getenv(name)
		if v == "" {
			continue
		}
		d, err := parse(v)
		if err != nil || d <= 0 {
			return s, fmt.Errorf("%s: %q: want seconds or a duration with its unit, above 0", name, v)
		}
		*to = d
	}

	if s.Max < s.Min {
		return s, fmt.Errorf("PENSTOCK_CHAOS_MODE_MAX: %v is below PENSTOCK_CHAOS_MODE_MIN %v", s.Max, s.Min)
	}
	return s, nil
}

// parse parses a duration. A number without a unit means seconds.
func parse(v string) (time.Duration, error) {
	if d, err := time.ParseDuration(v); err == nil {
		return d, nil
	}
	return time.ParseDuration(v + "s")
}

// Start enables chaos mode if s.On is set, and returns a function that disables it.
// flushLog runs before the process kills itself, so that the log names the point.
func Start(s Settings, log *slog.Logger, flushLog func()) (stop func()) {
	return start(s, log, func() {
		flushLog()
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	})
}

// start turns on chaos mode if s asks for it. The mode calls kill after a random time, or at the point named in the trigger
// file.
func start(s Settings, log *slog.Logger, kill func()) (stop func()) {
	if !s.On {
		return func() {}
	}

	m := &Mode{log: log, kill: kill, trigger: s.Trigger, stop: make(chan struct{}), done: make(chan struct{})}
	if s.Trigger != "" {
		log.Warn("CHAOS MODE IS ON: this process will kill itself with SIGKILL at the point named in the trigger file", "file", s.Trigger)
		active.Store(m)
		return func() { active.CompareAndSwap(m, nil) }
	}

	after := s.Min + time.Duration(rand.Int64N(int64(s.Max-s.Min)+1))
	log.Warn("CHAOS MODE IS ON: this process will kill itself with SIGKILL", "after", after.Round(time.Millisecond).String(), "min", s.Min.String(), "max", s.Max.String())
	active.Store(m)
	go m.run(after)
	return func() {
		active.CompareAndSwap(m, nil)
		close(m.stop)
		<-m.done
	}
}

// run arms the process after the delay. If no Point kills the process soon afterwards, run does.
func (m *Mode) run(after time.Duration) {
	defer close(m.done)
	if !m.wait(after) {
		return
	}

	m.armed.Store(true)
	if m.wait(time.Duration(rand.Int64N(int64(maxPointWait)) + 1)) {
		m.end("any moment")
	}
}

// wait sleeps for d. It returns false if chaos mode was stopped first.
func (m *Mode) wait(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-m.stop:
		return false
	case <-t.C:
		return true
	}
}

func (m *Mode) end(where string) {
	m.once.Do(func() {
		m.log.Warn("CHAOS MODE: SIGKILL to self", "at", where)
		m.kill()
	})
}
