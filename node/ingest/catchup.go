package ingest

import (
	"context"
	"sync"
	"time"
)

// unauthenticatedCatchUp is the minimum time between two catch-ups for unauthenticated requests.
const unauthenticatedCatchUp = time.Second

// sharedCatchUp keeps unauthenticated callers from causing more than one request a second to the leader.
type sharedCatchUp struct {
	mu     sync.Mutex
	latest *catchUpRun
}

type catchUpRun struct {
	began time.Time
	done  chan struct{}
	err   error // set before done is closed
}

// do calls catchUp, unless a call is running or began within the last second. It then returns the result of that call.
// catchUp must limit its own time.
func (s *sharedCatchUp) do(ctx context.Context, catchUp func(context.Context) (uint64, error)) error {
	run, own := s.join()
	if own {
		// The call is shared, so this request's deadline must not make it fail for the others.
		_, run.err = catchUp(context.WithoutCancel(ctx))
		close(run.done)
	}

	select {
	case <-run.done:
		return run.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// join returns the current catch-up. own means that it is a new one, which the caller must perform.
func (s *sharedCatchUp) join() (run *catchUpRun, own bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == nil || s.latest.stale() {
		s.latest = &catchUpRun{began: time.Now(), done: make(chan struct{})}
		own = true
	}
	return s.latest, own
}

func (r *catchUpRun) stale() bool {
	select {
	case <-r.done:
		return time.Since(r.began) >= unauthenticatedCatchUp
	default:
		return false
	}
}
