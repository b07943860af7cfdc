package replay

import (
	"slices"
	"sort"
	"sync"
)

// slotPool is a semaphore that serves the oldest batch first. If it served them in order of arrival, the batch at a
// job's cursor could wait behind the job's whole window, and a failover would send all of that again.
type slotPool struct {
	size int

	mu      sync.Mutex
	used    int
	waiting []waiter // by seq
}

type waiter struct {
	seq   uint64
	ready chan struct{}
}

// acquire blocks until it gets a slot. Waiters are queued in order of seq. It needs no context, because every holder
// releases its slot soon after the Replay's context ends.
func (s *slotPool) acquire(seq uint64) {
	s.mu.Lock()
	if s.used < s.size {
		s.used++
		s.mu.Unlock()
		return
	}

	w := waiter{seq, make(chan struct{})}
	at := sort.Search(len(s.waiting), func(i int) bool { return s.waiting[i].seq > seq })
	s.waiting = slices.Insert(s.waiting, at, w)
	s.mu.Unlock()

	<-w.ready
}

func (s *slotPool) release() {
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.waiting) == 0 {
		s.used--
		return
	}

	close(s.waiting[0].ready)
	s.waiting = s.waiting[1:]
}
