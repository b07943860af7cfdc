package emit

import (
	"slices"

	"penstock/internal/spec"
)

// lanes enforces the channel's order. A lane is a queue, and a batch may be sent only when it is at the
// head of all its lanes. Batches enter in log order, so this cannot deadlock.
//
//   - order none: there are no lanes.
//   - order key: a batch joins one lane for each key among its events. Events without a key add none.
//   - order total: all batches share one lane.
//
// A batch with several keys blocks all of them, because its events never change once it may have been sent (I6).
//
// A pushed batch leaves its lanes as soon as it is delivered, because waiting for the commit would limit every key to one event
// per Raft round trip. After a crash it may be sent again behind a later event, but only as a duplicate, so first arrivals stay
// in order. With any other final outcome, such as a dead letter, the batch stays in its lanes until the commit. Otherwise a
// crash would leave it pending, and it could arrive for the first time after a later event. A queue always waits for the commit.
type lanes struct {
	order  spec.Order
	byKey  map[uint64][]*trackedBatch
	places int // the total length of the lanes
}

func newLanes(order spec.Order) *lanes {
	return &lanes{order: order, byKey: map[uint64][]*trackedBatch{}}
}

// enter appends the batch to its lanes and reports whether it may be sent immediately.
func (l *lanes) enter(batch *trackedBatch) bool {
	batch.keys = LaneKeys(l.order, batch.deliveries)
	l.places += len(batch.keys)
	for _, k := range batch.keys {
		if len(l.byKey[k]) > 0 {
			batch.blocked++
		}
		l.byKey[k] = append(l.byKey[k], batch)
	}
	return batch.blocked == 0
}

// leave removes the batch from its lanes and returns the batches that this unblocks. The batch is normally at the head of
// each lane. It can be further back if it has expired, or if a worker leased it before the channel became ordered.
func (l *lanes) leave(batch *trackedBatch) (free []*trackedBatch) {
	for _, k := range batch.keys {
		if i := slices.Index(l.byKey[k], batch); i > 0 {
			l.byKey[k] = slices.Delete(l.byKey[k], i, i+1)
			continue
		}
		rest := l.byKey[k][1:]
		if len(rest) == 0 {
			delete(l.byKey, k)
			continue
		}

		l.byKey[k] = rest
		rest[0].blocked--
		if rest[0].blocked == 0 {
			free = append(free, rest[0])
		}
	}
	l.places -= len(batch.keys)
	batch.keys = nil
	return free
}

// before returns the oldest batch that blocks a lane of this one, or nil.
func (l *lanes) before(batch *trackedBatch) (oldest *trackedBatch) {
	first := batch.first
	for _, k := range batch.keys {
		if lane := l.byKey[k]; len(lane) > 0 && lane[0].first < first {
			oldest = lane[0]
			first = lane[0].first
		}
	}
	return oldest
}

// walk finds the batches that the lanes would free if some others left them. It changes no lane.
type walk struct {
	lanes   *lanes
	passed  map[uint64]int        // batches that have left each lane
	cleared map[*trackedBatch]int // lanes in which a batch has reached the head
	free    []*trackedBatch
}

func (l *lanes) walk() *walk {
	return &walk{lanes: l, passed: map[uint64]int{}, cleared: map[*trackedBatch]int{}}
}

// after simulates the batch leaving its lanes. It returns the next unblocked batch that take accepts, or nil.
func (w *walk) after(batch *trackedBatch, take func(*trackedBatch) bool) *trackedBatch {
	for _, k := range batch.keys {
		w.passed[k]++
		if rest := w.lanes.byKey[k][w.passed[k]:]; len(rest) > 0 {
			w.cleared[rest[0]]++
			if w.cleared[rest[0]] == rest[0].blocked {
				w.free = append(w.free, rest[0])
			}
		}
	}

	for len(w.free) > 0 {
		next := w.free[0]
		w.free = w.free[1:]
		if take(next) {
			return next
		}
	}
	return nil
}

// LaneKeys returns the distinct keys by which deliveries are ordered. Total order has the single key 0.
func LaneKeys(order spec.Order, deliveries []Delivery) []uint64 {
	switch order {
	case spec.OrderTotal:
		return []uint64{0}
	case spec.OrderKey:
	default:
		return nil
	}

	if len(deliveries) == 1 {
		if k := deliveries[0].OrderKey; k != 0 {
			return []uint64{k}
		}
		return nil
	}

	var keys []uint64
	seen := map[uint64]bool{0: true}
	for i := range deliveries {
		if k := deliveries[i].OrderKey; !seen[k] {
			seen[k] = true
			keys = append(keys, k)
		}
	}
	return keys
}
