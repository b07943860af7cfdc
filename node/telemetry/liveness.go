package telemetry

import (
	"context"
	"fmt"
	"sync"
	"time"

	"penstock/cluster"
)

// stuckAfter is how long the state machine may make no progress while committed entries wait. It allows for a
// large checkpoint, which blocks Apply and has its own time limit.
const stuckAfter = 5 * time.Minute

// Liveness lets a supervisor check whether the node is making progress. It ignores other nodes and
// destinations, because a restart does not fix a lost quorum or a slow disk. A hung disk already stops the
// process (I11).
type Liveness struct {
	status func() cluster.Status

	mu      sync.Mutex
	asking  chan struct{} // closed when the running status call returns; nil if there is none
	applied uint64
	handed  uint64
	since   time.Time // applied and handed have not changed since then
	behind  bool      // committed entries have been waiting since then
}

// NewLiveness returns a check that is safe for concurrent use.
func NewLiveness(status func() cluster.Status) *Liveness { return &Liveness{status: status} }

// Check returns an error if the log, state or cluster stays locked until ctx ends, or if applying is stuck.
// Concurrent checks share one status call, so a hang does not pile up goroutines.
func (p *Liveness) Check(ctx context.Context) error {
	p.mu.Lock()
	asking := p.asking
	if asking == nil {
		asking = make(chan struct{})
		p.asking = asking
		go p.refresh(asking)
	}
	p.mu.Unlock()

	select {
	case <-asking:
	case <-ctx.Done():
		return fmt.Errorf("the node's status check is not responding: %w", ctx.Err())
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if stalled := time.Since(p.since); p.behind && stalled > stuckAfter {
		return fmt.Errorf("the state machine has been stuck at index %d for %s with committed entries waiting", p.applied, stalled.Round(time.Second))
	}
	return nil
}

// refresh reads the node's status, records whether it has made progress, and closes done.
func (p *Liveness) refresh(done chan struct{}) {
	s := p.status()

	p.mu.Lock()
	defer p.mu.Unlock()

	advanced := s.AppliedIndex != p.applied || s.HandedIndex != p.handed
	if advanced || !s.Behind || !p.behind {
		p.applied = s.AppliedIndex
		p.handed = s.HandedIndex
		p.since = time.Now()
		p.behind = s.Behind
	}
	p.asking = nil
	close(done)
}
