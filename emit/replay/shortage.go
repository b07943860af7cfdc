package replay

import (
	"context"
	"slices"
	"sync"

	"penstock/internal/loop"
)

// shortage lines up the batches of a job whose attempts could not be made for lack of a resource, and holds back all later ones.
// Below feature level 2, a job closes its dead letters in order. So if later batches took the space for their copies, they would
// free none, and the oldest could wait forever. The zero value is ready for use.
type shortage struct {
	mu      sync.Mutex
	waiting []uint64 // the first sequence number of each batch, ascending
	left    loop.Signal
}

// join holds back the batches after seq until leave is called for it. It may be called again.
func (s *shortage) join(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if at, found := slices.BinarySearch(s.waiting, seq); !found {
		s.waiting = slices.Insert(s.waiting, at, seq)
	}
}

// leave does nothing for a batch that has not joined.
func (s *shortage) leave(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if at, found := slices.BinarySearch(s.waiting, seq); found {
		s.waiting = slices.Delete(s.waiting, at, at+1)
		s.left.Fire()
	}
}

// awaitOlder blocks until no batch before seq is waiting, or ctx ends.
func (s *shortage) awaitOlder(ctx context.Context, seq uint64) {
	for ctx.Err() == nil {
		s.mu.Lock()
		if len(s.waiting) == 0 || s.waiting[0] >= seq {
			s.mu.Unlock()
			return
		}
		left := s.left.Wait()
		s.mu.Unlock()

		select {
		case <-left:
		case <-ctx.Done():
		}
	}
}
