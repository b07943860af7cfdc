package source

import (
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"penstock/fsm/command"
)

// conflictLogInterval is the least time between two warnings about the conflicts of one source.
const conflictLogInterval = time.Minute

// conflicts counts the records of one source that the channel dropped because a different event has their id. The ledger
// counts them as duplicates, but if the id is made of a position, such a record is lost. It is safe for concurrent use.
type conflicts struct {
	total    atomic.Uint64
	warnings rate.Sometimes
}

// note counts and logs the conflicts among the duplicates of a committed batch.
func (c *conflicts) note(logger *slog.Logger, duplicates []command.Dup) {
	var found []command.Dup
	for _, d := range duplicates {
		if d.Conflict {
			found = append(found, d)
		}
	}
	if len(found) == 0 {
		return
	}

	total := c.total.Add(uint64(len(found)))

	// The log has a position instead of the id, because a producer may have put personal data into the id.
	c.warnings.Do(func() {
		logger.Warn("source dropped records whose ids belong to different events", "total", total, "stored_event", found[0].Of.String())
	})
}

// conflictsOf returns the count of a source, which outlasts its runners so that a pause or a move hides nothing from the
// metric. It also forgets the sources that are gone.
func (s *Service) conflictsOf(index uint64) *conflicts {
	s.mu.Lock()
	defer s.mu.Unlock()

	maps.DeleteFunc(s.mu.conflicts, func(other uint64, _ *conflicts) bool {
		_, exists := s.deps.Machine.Source(other)
		return !exists
	})

	if s.mu.conflicts[index] == nil {
		s.mu.conflicts[index] = &conflicts{warnings: rate.Sometimes{Interval: conflictLogInterval}}
	}
	return s.mu.conflicts[index]
}
