package routing

import (
	"maps"
	"sync"
	"time"

	"penstock/internal/delivery"
)

const (
	// slowTurn ends a turn and marks the filter as slow. Cost alone cannot tell, because a regular expression can
	// take hundreds of times longer per unit than other operations. Time never affects a verdict.
	slowTurn = 200 * time.Millisecond
	// slowFor is how long the mark lasts.
	slowFor = 10 * time.Minute
)

// slowFilters lists the emitters of the slow worker. It is safe for concurrent use. During a move, both workers may
// decide the same events. That is harmless, because the first verdict stands.
type slowFilters struct {
	mu    sync.Mutex
	until map[delivery.EmitterRef]time.Time
}

func (s *slowFilters) add(ref delivery.EmitterRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until[ref] = time.Now().Add(slowFor)
}

// current forgets the expired marks, and returns a copy of the others.
func (s *slowFilters) current() map[delivery.EmitterRef]time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.until, func(_ delivery.EmitterRef, until time.Time) bool { return time.Now().After(until) })
	return maps.Clone(s.until)
}
