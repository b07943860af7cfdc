package pending

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// laneOf returns the lane in which an event waits for earlier ones, as emit.LaneKeys does for a batch.
func laneOf(order spec.Order, d *emit.Delivery) (lane uint64, ok bool) {
	if order == spec.OrderTotal {
		return 0, true
	}
	return d.OrderKey, order == spec.OrderKey && d.OrderKey != 0
}

// maxHeldLanes bounds the memory of lanes. Beyond it, a purge only keeps more batches whole.
const maxHeldLanes = 1 << 18

// lanes tells a purge which batches wait behind a stuck one. Other keys have overtaken those, so the highest sequence number that
// was sent says nothing about them. It is safe for concurrent use.
type lanes struct {
	mu     sync.Mutex
	heldBy map[uint64]uint64 // the first sequence number of the earliest batch that is stuck or waits in each lane
}

// pass takes the batches in log order, and reports whether this one waits.
func (l *lanes) pass(first uint64, of []uint64, stuck bool) (waits bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	waits = slices.ContainsFunc(of, func(lane uint64) bool {
		holder, held := l.heldBy[lane]
		return held && holder < first
	})
	if !waits && !stuck {
		return false
	}

	for _, lane := range of {
		if holder, held := l.heldBy[lane]; held || len(l.heldBy) < maxHeldLanes {
			l.heldBy[lane] = min(cmp.Or(holder, first), first)
		}
	}
	return waits
}

// heldLanes keeps the lanes of the latest pause in which this node has purged. A batch that has waited is still unsent after
// an earlier step or purge has discarded the stuck event before it, but the state no longer shows that.
type heldLanes struct {
	mu       sync.Mutex
	ref      delivery.EmitterRef
	pausedAt int64
	lanes    *lanes
}

func (h *heldLanes) of(e *fsm.EmitterInfo) *lanes {
	fresh := &lanes{heldBy: map[uint64]uint64{}}
	if !e.Paused || e.Order == spec.OrderNone {
		return fresh
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ref != e.EmitterRef || h.pausedAt != e.PausedAt {
		h.ref, h.pausedAt, h.lanes = e.EmitterRef, e.PausedAt, fresh
	}
	return h.lanes
}

// waitingScanTime limits the search for the events behind others.
const waitingScanTime = time.Second

// Waiting counts the pending events that follow some others in their lanes.
type Waiting struct {
	Events uint64
	// Incomplete means that not all of the backlog could be read in time, so there may be more.
	Incomplete bool
}

// WaitingBehind counts the events that can be sent once these stuck batches of the emitter are out of their way. It reads this
// node's log, for a second at most.
func (s *Service) WaitingBehind(ctx context.Context, e *fsm.EmitterInfo, batches []fsm.FailedDelivery) Waiting {
	var seqs []uint64
	for i := range batches {
		seqs = append(seqs, s.deps.Machine.StuckMembers(e.EmitterRef, batches[i].Seq)...)
	}
	slices.Sort(seqs)
	return s.WaitingAfter(ctx, e, seqs)
}

// WaitingAfter is WaitingBehind for single events, whose sequence numbers must ascend. It ignores those that aren't pending.
func (s *Service) WaitingAfter(ctx context.Context, e *fsm.EmitterInfo, seqs []uint64) (w Waiting) {
	if len(seqs) == 0 || e.Order == spec.OrderNone {
		return w
	}

	ctx, cancel := context.WithTimeout(ctx, waitingScanTime)
	defer cancel()

	held := map[uint64]bool{}
	_, err := s.visitPending(ctx, e, seqs[0], e.NextSeq-1, func(d *emit.Delivery) bool {
		lane, ordered := laneOf(e.Order, d)
		_, named := slices.BinarySearch(seqs, d.Seq)
		switch {
		case ordered && named:
			held[lane] = true
		case ordered && held[lane]:
			w.Events++
		}
		return ctx.Err() == nil && (len(held) > 0 || d.Seq < seqs[len(seqs)-1])
	})
	w.Incomplete = err != nil || ctx.Err() != nil
	return w
}
