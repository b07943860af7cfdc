package emit

import (
	"container/heap"
	"slices"
	"time"

	"penstock/emit/target"
	"penstock/internal/spec"
)

// schedule holds the batches not blocked by a lane. It has a queue of first attempts, a queue of due
// retries, and a heap of retries that are not due yet.
type schedule struct {
	first, again fifo[*batchState]
	waiting      retryHeap

	slots            int
	inFlight         int
	retriesInFlight  int
	lastPickWasRetry bool
	owed             int // first attempts that go before the next retry
	// newestFirst reverses the queue of first attempts. If the destination refuses everything, the queue may
	// begin with a burst of one tenant, and the other tenants' events are at its end.
	newestFirst bool
}

const (
	// newestFirstFor is longer than the pause between two probes.
	newestFirstFor = 3 * target.ProbeMax
	// yieldTurns limits rate-limited retries to one attempt in 16 while first attempts wait.
	yieldTurns = 15
)

// yield lets first attempts go ahead, because a retry was rate-limited.
func (s *schedule) yield() { s.owed = min(s.owed+yieldTurns, yieldTurns*s.slots) }

// remove takes the matching retries out of the schedule, and returns them.
func (s *schedule) remove(match func(*batchState) bool) (removed []*batchState) {
	take := func(bs *batchState) bool {
		if !match(bs) {
			return false
		}
		removed = append(removed, bs)
		return true
	}
	s.again.deleteFunc(take)
	if s.waiting = slices.DeleteFunc(s.waiting, take); len(removed) > 0 {
		heap.Init(&s.waiting)
	}
	return removed
}

// add puts bs into the appropriate queue.
func (s *schedule) add(bs *batchState, now time.Time) {
	switch {
	case bs.due.After(now):
		heap.Push(&s.waiting, bs)
	case bs.attempts > 0:
		s.again.push(bs)
	default:
		s.first.push(bs)
	}
}

// promoteDue moves due batches from the heap to their queue.
func (s *schedule) promoteDue(now time.Time) {
	for len(s.waiting) > 0 && !s.waiting[0].due.After(now) {
		s.add(heap.Pop(&s.waiting).(*batchState), now)
	}
}

// ready reports whether a slot is free and a batch is waiting for it.
func (s *schedule) ready() bool { return s.inFlight < s.slots && s.first.len()+s.again.len() > 0 }

// next reports whether a retry should start next. While both queues are non-empty they take turns, and
// retries use at most half of the slots. So hanging retries cannot block first attempts, and neither starves.
func (s *schedule) next() (retry bool) {
	retry = s.again.len() > 0
	if retry && s.first.len() > 0 {
		retry = s.retriesInFlight < max(1, s.slots/2) && !s.lastPickWasRetry && s.owed == 0
	}
	return retry
}

// waits reports whether the chosen queue is non-empty.
func (s *schedule) waits(retry bool) bool {
	if retry {
		return s.again.len() > 0
	}
	return s.first.len() > 0
}

// front returns the head of the chosen queue, which must be non-empty.
func (s *schedule) front(retry bool) *batchState {
	if retry {
		return s.again.front()
	}
	if s.newestFirst {
		return s.first.back()
	}
	return s.first.front()
}

// pop removes and returns the result of front.
func (s *schedule) pop(retry bool) *batchState {
	if retry {
		return s.again.pop()
	}
	if s.newestFirst {
		return s.first.popBack()
	}
	return s.first.pop()
}

// pick removes the head of the chosen queue and assigns it a slot.
func (s *schedule) pick(retry bool) *batchState {
	bs := s.pop(retry)
	if retry {
		s.retriesInFlight++
	} else {
		s.owed = max(0, s.owed-1)
	}
	s.inFlight++
	s.lastPickWasRetry = retry
	bs.retry = retry
	return bs
}

// release frees the slot of bs.
func (s *schedule) release(bs *batchState) {
	s.inFlight--
	if bs.retry {
		s.retriesInFlight--
		bs.retry = false
	}
}

// retryHeap orders batches by due time, then by age.
type retryHeap []*batchState

func (h retryHeap) Len() int { return len(h) }
func (h retryHeap) Less(i, j int) bool {
	if !h[i].due.Equal(h[j].due) {
		return h[i].due.Before(h[j].due)
	}
	return h[i].first < h[j].first
}
func (h retryHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *retryHeap) Push(x any)   { *h = append(*h, x.(*batchState)) }
func (h *retryHeap) Pop() any {
	old := *h
	n := len(old) - 1
	bs := old[n]
	old[n] = nil
	*h = old[:n]
	return bs
}

// fifo is a queue that gives its memory back as it empties.
type fifo[T any] struct {
	items []T
	head  int
}

func (q *fifo[T]) len() int { return len(q.items) - q.head }
func (q *fifo[T]) push(x T) { q.items = append(q.items, x) }
func (q *fifo[T]) front() T { return q.items[q.head] }
func (q *fifo[T]) back() T  { return q.items[len(q.items)-1] }
func (q *fifo[T]) all() []T { return q.items[q.head:] }

func (q *fifo[T]) insert(i int, x T) { q.items = slices.Insert(q.items, q.head+i, x) }

func (q *fifo[T]) deleteFunc(del func(T) bool) {
	q.items = q.items[:q.head+len(slices.DeleteFunc(q.all(), del))]
}

func (q *fifo[T]) popBack() T {
	x := q.back()
	q.items = slices.Delete(q.items, len(q.items)-1, len(q.items))
	return x
}

func (q *fifo[T]) pop() T {
	var zero T
	x := q.items[q.head]
	q.items[q.head] = zero
	q.head++
	switch {
	case q.head == len(q.items):
		q.items, q.head = nil, 0
	case q.head >= 1024 && q.head*2 >= len(q.items):
		q.items, q.head = append([]T(nil), q.items[q.head:]...), 0
	}
	return x
}

// lanes enforces the channel's order. A lane is a queue, and a batch may be sent only when it is at the
// head of all its lanes. Batches enter in log order, so this cannot deadlock.
//
//   - order none: there are no lanes.
//   - order key: a batch joins one lane for each key among its events. Events without a key add none.
//   - order total: all batches share one lane.
//
// A batch leaves its lanes as soon as it is delivered. For any other final outcome it waits for the
// commit. Otherwise a crash could make it arrive for the first time after a later event.
type lanes struct {
	order spec.Order
	byKey map[uint64][]*batchState
}

func newLanes(order spec.Order) *lanes {
	return &lanes{order: order, byKey: map[uint64][]*batchState{}}
}

// enter appends bs to its lanes and reports whether it may be sent immediately.
func (l *lanes) enter(bs *batchState) bool {
	bs.keys = LaneKeys(l.order, bs.deliveries)
	for _, k := range bs.keys {
		if len(l.byKey[k]) > 0 {
			bs.blocked++
		}
		l.byKey[k] = append(l.byKey[k], bs)
	}
	return bs.blocked == 0
}

// leave removes bs from the head of its lanes and returns the batches that this unblocks.
func (l *lanes) leave(bs *batchState) (free []*batchState) {
	for _, k := range bs.keys {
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
	bs.keys = nil
	return free
}

// before returns the oldest batch that blocks one of the lanes of bs, or nil.
func (l *lanes) before(bs *batchState) (oldest *batchState) {
	first := bs.first
	for _, k := range bs.keys {
		if lane := l.byKey[k]; len(lane) > 0 && lane[0].first < first {
			oldest, first = lane[0], lane[0].first
		}
	}
	return oldest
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
