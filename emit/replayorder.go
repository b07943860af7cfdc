package emit

import (
	"context"
	"slices"
	"sync"

	"penstock/internal/spec"
)

// replayOrder lets the replays of one lane run one at a time. Each replay takes a turn behind the newest turn
// of each of its lanes. A turn waits only for older turns, so this cannot deadlock.
type replayOrder struct {
	mu     sync.Mutex
	newest map[uint64]*replayTurn // by lane; only turns that have not ended
}

type replayTurn struct {
	lanes  []uint64
	behind []*replayTurn
	done   chan struct{}
	// blocker is the id of the undelivered letter that stops later turns, or "". It is final once done is closed.
	blocker string
}

// take returns a turn, which the caller must end. Without queue, it returns nil if a lane is busy.
func (o *replayOrder) take(lanes []uint64, queue bool) *replayTurn {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := &replayTurn{lanes: lanes, done: make(chan struct{})}
	for _, lane := range lanes {
		if before := o.newest[lane]; before != nil {
			t.behind = append(t.behind, before)
		}
	}
	if len(t.behind) > 0 && !queue {
		return nil
	}
	for _, lane := range lanes {
		o.newest[lane] = t
	}
	return t
}

func (o *replayOrder) end(t *replayTurn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, lane := range t.lanes {
		if o.newest[lane] == t {
			delete(o.newest, lane)
		}
	}
	close(t.done)
}

// wait waits for the earlier turns, and reports whether all their letters are resolved.
func (t *replayTurn) wait() bool {
	for _, before := range t.behind {
		if <-before.done; before.blocker != "" {
			t.blocker = before.blocker
		}
	}
	t.behind = nil
	return t.blocker == ""
}

// watch wraps the answer function of a group, so that a letter that stays open blocks later turns.
func (t *replayTurn) watch(answer func(ReplayStatus)) func(ReplayStatus) {
	return func(s ReplayStatus) {
		if t.blocker == "" && s.State != ReplayDelivered && s.State != ReplayResolved && s.State != ReplayFiltered {
			t.blocker = s.ID
		}
		answer(s)
	}
}

// lanesOf returns the lanes of the letters. With order key, an unreadable event has no lane. Its replay
// reports the error.
func (r *Replayer) lanesOf(ctx context.Context, letters []OpenLetter) []uint64 {
	var deliveries []Delivery
	if r.cfg.Order == spec.OrderKey {
		deliveries, _ = r.deps.Letters.Load(ctx, letters)
	}
	return LaneKeys(r.cfg.Order, deliveries)
}

// heldLanes are the lanes in which a scan has passed an undelivered letter. The scan sends nothing more in them.
type heldLanes map[uint64]bool

func (h heldLanes) add(lanes []uint64) {
	for _, lane := range lanes {
		h[lane] = true
	}
}

func (h heldLanes) containsAny(lanes []uint64) bool {
	return slices.ContainsFunc(lanes, func(lane uint64) bool { return h[lane] })
}
