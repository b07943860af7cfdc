package emit

import (
	"slices"
	"sort"
	"sync"
)

// replaySlots is a semaphore that serves the oldest batch first. In order of arrival, the batch at the cursor could wait
// behind the whole window of a job, and a failover would send all of that again.
type replaySlots struct {
	size int

	mu      sync.Mutex
	used    int
	waiting []waiter // by seq
}

type waiter struct {
	seq   uint64
	ready chan struct{}
}

// acquire needs no context, because every holder releases its slot soon after the Replay's context ends.
func (s *replaySlots) acquire(seq uint64) {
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

func (s *replaySlots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.used--
		return
	}
	close(s.waiting[0].ready)
	s.waiting = s.waiting[1:]
}
