package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"penstock/emit"
)

// ErrBehind means that a batch was not sent, because an earlier one of its lanes was not delivered.
var ErrBehind = errors.New("it is ordered behind")

// laneOrder lets the batches of one lane be replayed one at a time. Each takes a turn behind the newest turn of each
// of its lanes. A turn waits only for older turns, so this cannot deadlock.
type laneOrder struct {
	mu     sync.Mutex
	newest map[uint64]*Turn // by lane; only turns that have not ended
}

// Turn is the place of a batch in the order of a Replay. One goroutine calls Send and then End.
type Turn struct {
	replay *Replay
	batch  *emit.Batch
	lanes  []uint64
	behind []*Turn
	after  []*Turn // of other lanes; it waits for them, but they can't block it
	done   chan struct{}
	// blocker describes the undelivered batch that stops later turns, or is "". It is final once done is closed.
	blocker string
}

// Queue gives b the next turn in its lanes. Call it in log order. b needs its order keys, but no payload yet. The turn also
// waits for the present turns of the other lanes, whatever becomes of those.
func (p *Replay) Queue(b *emit.Batch, otherLanes ...uint64) *Turn {
	t := &Turn{replay: p, batch: b, done: make(chan struct{})}
	o := p.order
	if len(b.Deliveries) > 0 {
		t.lanes = emit.LaneKeys(p.cfg.Order, b.Deliveries)
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	if o.newest == nil {
		o.newest = map[uint64]*Turn{}
	}

	for _, lane := range otherLanes {
		if before := o.newest[lane]; before != nil {
			t.after = append(t.after, before)
		}
	}

	for _, lane := range t.lanes {
		if before := o.newest[lane]; before != nil {
			t.behind = append(t.behind, before)
		}
		o.newest[lane] = t
	}
	return t
}

// wait blocks until the earlier turns have ended, and returns ErrBehind if an undelivered batch blocks one of the lanes. It
// need not watch ctx while it blocks, because those turns end soon after their own contexts do.
func (t *Turn) wait(ctx context.Context) error {
	for _, before := range t.behind {
		<-before.done
		t.blocker = cmp.Or(t.blocker, before.blocker)
	}
	for _, before := range t.after {
		<-before.done
	}
	t.behind, t.after = nil, nil
	t.blocker = cmp.Or(t.blocker, t.replay.blockerOf(t.lanes))

	switch {
	case ctx.Err() != nil:
		return emit.ErrStopping
	case t.blocker != "":
		return fmt.Errorf("%w %s", ErrBehind, t.blocker)
	}
	return nil
}

// Lanes returns the lanes of the turn's batch.
func (t *Turn) Lanes() []uint64 { return slices.Clone(t.lanes) }

// End releases the turns that wait for this one. If the batch was not delivered, pass its description in undelivered. The
// waiting batches are then not sent, nor is any later batch of this Replay in the same lanes.
func (t *Turn) End(undelivered string) {
	defer close(t.done)

	if undelivered == "" {
		t.blocker = ""
	} else {
		t.blocker = cmp.Or(t.blocker, undelivered)
		t.replay.Block(t.lanes, t.blocker)
	}

	o := t.replay.order
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, lane := range t.lanes {
		if o.newest[lane] == t {
			delete(o.newest, lane)
		}
	}
}

// Block stops the Replay in these lanes because of the batch that undelivered describes.
func (p *Replay) Block(lanes []uint64, undelivered string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, lane := range lanes {
		p.blocked[lane] = cmp.Or(p.blocked[lane], undelivered)
	}
}

// blockerOf describes the undelivered batch that blocks one of the lanes, or returns "" if none is blocked.
func (p *Replay) blockerOf(lanes []uint64) (blocker string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, lane := range lanes {
		blocker = cmp.Or(blocker, p.blocked[lane])
	}
	return blocker
}
