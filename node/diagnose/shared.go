package diagnose

import (
	"time"

	"penstock/internal/waitlock"
)

// shared is a value that callers share for a while. One of them computes it, and the others wait for that. The value
// must not be changed.
type shared[T any] struct {
	mu    waitlock.Mutex
	value T
	until time.Time
}

// get returns the value, and first calls compute if it has expired. compute also returns how long its value stays valid.
func (s *shared[T]) get(compute func() (T, time.Duration)) T {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !time.Now().Before(s.until) {
		value, ttl := compute()
		s.value = value
		s.until = time.Now().Add(ttl)
	}
	return s.value
}

// expire makes the next caller compute the value.
func (s *shared[T]) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.until = time.Time{}
}
