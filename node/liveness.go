package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"penstock/cluster"
)

// stuckAfter is how long the state machine may stand still while committed commands wait for it. A checkpoint that had to wait for space on a
// full disk, and holds up the entry behind which it is made, takes less; what it may take, the checkpoint's own limit says.
const stuckAfter = 5 * time.Minute

// liveness tells a supervisor whether the node gets on. It asks nothing of the other nodes and of no destination: a node without a majority, or
// whose disk is only slow, is no better after a restart (a disk that hangs ends the process by itself, I11).
type liveness struct {
	status func() cluster.Status

	mu      sync.Mutex
	asking  chan struct{} // closed when the look that is under way has come back; nil: none is
	applied uint64
	handed  uint64
	since   time.Time // both are what they are since then
	behind  bool      // and committed commands waited for all that time
}

func newLiveness(status func() cluster.Status) *liveness { return &liveness{status: status} }

// check is nil while the locks of log, state and cluster can be had before ctx ends, and the state follows the commits. One that hangs is
// waited for by all later ones.
func (p *liveness) check(ctx context.Context) error {
	p.mu.Lock()
	asking := p.asking
	if asking == nil {
		asking = make(chan struct{})
		p.asking = asking
		go p.look(asking)
	}
	p.mu.Unlock()
	select {
	case <-asking:
	case <-ctx.Done():
		return fmt.Errorf("the node does not answer about itself: %w", ctx.Err())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if stood := time.Since(p.since); p.behind && stood > stuckAfter {
		return fmt.Errorf("the state stands at %d for %s although more is committed", p.applied, stood.Round(time.Second))
	}
	return nil
}

func (p *liveness) look(done chan struct{}) {
	s := p.status()
	p.mu.Lock()
	defer p.mu.Unlock()
	if moves := s.AppliedIndex != p.applied || s.HandedIndex != p.handed; moves || !s.Behind || !p.behind {
		p.applied, p.handed, p.since, p.behind = s.AppliedIndex, s.HandedIndex, time.Now(), s.Behind
	}
	p.asking = nil
	close(done)
}
