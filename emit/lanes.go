package emit

import "penstock/internal/spec"

// lanes enforces the channel's order. A lane is a queue, and a compaction may be sent only when it is at the
// head of all its lanes. Compactions enter in log order, so this cannot deadlock.
//
//   - order none: there are no lanes.
//   - order key: a compaction joins one lane for each key among its events. Events without a key add none.
//   - order total: all compactions share one lane.
//
// A compaction leaves its lanes as soon as it is delivered. For any other final outcome it waits for the
// commit. Otherwise a crash could make it arrive for the first time after a later event.
type lanes struct {
	order spec.Order
	byKey map[uint64][]*compactionState
}

func newLanes(order spec.Order) *lanes {
	return &lanes{order: order, byKey: map[uint64][]*compactionState{}}
}

// enter appends cs to its lanes and reports whether it may be sent immediately.
func (l *lanes) enter(cs *compactionState) bool {
	cs.keys = l.keysOf(cs.deliveries)
	for _, k := range cs.keys {
		if len(l.byKey[k]) > 0 {
			cs.blocked++
		}
		l.byKey[k] = append(l.byKey[k], cs)
	}
	return cs.blocked == 0
}

// leave removes cs from the head of its lanes and returns the compactions that this unblocks.
func (l *lanes) leave(cs *compactionState) (free []*compactionState) {
	for _, k := range cs.keys {
		rest := l.byKey[k][1:]
		if len(rest) == 0 {
			delete(l.byKey, k)
			continue
		}
		l.byKey[k] = rest
		if rest[0].blocked--; rest[0].blocked == 0 {
			free = append(free, rest[0])
		}
	}
	cs.keys = nil
	return free
}

// binds reports whether the deliveries belong to any lane.
func (l *lanes) binds(deliveries []Delivery) bool { return len(l.keysOf(deliveries)) > 0 }

func (l *lanes) keysOf(deliveries []Delivery) []uint64 {
	switch l.order {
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
