// Package conflict counts and logs the events that a channel has dropped because a different event has their id.
//
// The ledger counts such an event as a duplicate, and neither a source nor the sender of a webhook gets an error for it, so
// this is the only sign that it may be lost. The counts belong to one node, and begin at zero when it starts.
package conflict

import (
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"penstock/fsm/command"
)

// LogInterval is the least time between two warnings about one origin.
const LogInterval = time.Minute

// Counter counts conflicts by their origin, which is the creation index of a source or a channel. It is safe for
// concurrent use.
type Counter struct {
	warning string
	exists  func(origin uint64) bool

	mu struct {
		sync.Mutex
		byOrigin map[uint64]*count
	}
}

type count struct {
	total    atomic.Uint64
	warnings rate.Sometimes
}

// NewCounter returns a Counter that logs the given warning, and forgets an origin once exists reports that it is gone.
func NewCounter(warning string, exists func(origin uint64) bool) *Counter {
	c := &Counter{warning: warning, exists: exists}
	c.mu.byOrigin = map[uint64]*count{}
	return c
}

// Note counts and logs the conflicts among the duplicates of a committed request. It adds attributes to the warning.
func (c *Counter) Note(origin uint64, duplicates []command.Dup, logger *slog.Logger, attributes ...any) {
	var found []command.Dup
	for _, d := range duplicates {
		if d.Conflict {
			found = append(found, d)
		}
	}
	if len(found) == 0 {
		return
	}

	count := c.countOf(origin)
	total := count.total.Add(uint64(len(found)))

	// The log has a position instead of the id, because a producer may have put personal data into the id.
	count.warnings.Do(func() {
		logger.With(attributes...).Warn(c.warning, "total", total, "stored_event", found[0].Of.String())
	})
}

// countOf returns the count of an origin. Before it adds a new one, it forgets the origins that are gone.
func (c *Counter) countOf(origin uint64) *count {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.byOrigin[origin] == nil {
		maps.DeleteFunc(c.mu.byOrigin, func(other uint64, _ *count) bool { return !c.exists(other) })
		c.mu.byOrigin[origin] = &count{warnings: rate.Sometimes{Interval: LogInterval}}
	}
	return c.mu.byOrigin[origin]
}

// Total returns the number of conflicts of an origin.
func (c *Counter) Total(origin uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()

	if count := c.mu.byOrigin[origin]; count != nil {
		return count.total.Load()
	}
	return 0
}
