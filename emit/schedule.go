package emit

import (
	"container/heap"
	"slices"
	"time"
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
	oldestFailed     int // first attempts from the head of their queue, in a row
	sinceOldest      int // first attempts from the end of their queue, in a row
}

const (
	// burstFailures failures in a row suggest that the queue of first attempts begins with a burst of failing events.
	burstFailures = 8
	// keepsFailing is the number of failed attempts after which a batch is unlikely to succeed soon.
	keepsFailing = 4
	// yieldTurns limits attempts that will probably fail to one in 16, while others wait.
	yieldTurns = 15
)

// newestFirst reports whether first attempts start from the end of their queue, to get past a burst of failing
// events. One in 16 still starts from its head, and the first success there ends this.
func (s *schedule) newestFirst() bool { return s.oldestFailed >= burstFailures }

// learn notes whether the attempt at bs has failed. Call it before the attempt is counted.
func (s *schedule) learn(bs *batchState, failed bool) {
	switch {
	case bs.attempts > 0 && failed: // first attempts go ahead
		s.owed = min(s.owed+yieldTurns, yieldTurns*s.slots)
	case bs.attempts > 0 || bs.overtook:
	case failed:
		s.oldestFailed++
	default:
		s.oldestFailed = 0
	}
}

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
	case bs.attempts >= keepsFailing:
		s.again.push(bs)
	case bs.attempts > 0: // it must not wait behind thousands that always fail
		s.again.pushFront(bs)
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

// next reports whether it is the turn of a retry. The two queues take turns while the retries succeed.
func (s *schedule) next() (retry bool) {
	return s.offers(true) && (s.first.len() == 0 || !s.lastPickWasRetry && s.owed == 0)
}

// offers reports whether a batch of the chosen queue may start. Retries use at most half of the slots, also while
// the others are idle, because an attempt that hangs cannot give its slot back.
func (s *schedule) offers(retry bool) bool {
	if retry {
		return s.again.len() > 0 && s.retriesInFlight < max(1, s.slots/2)
	}
	return s.first.len() > 0
}

// queue returns the chosen queue, and whether its next batch is the one at its end.
func (s *schedule) queue(retry bool) (q *fifo[*batchState], fromEnd bool) {
	if retry {
		return &s.again, false
	}
	return &s.first, s.newestFirst() && s.sinceOldest < yieldTurns && s.first.len() > 1
}

// front returns the next batch of the chosen queue, which must be non-empty.
func (s *schedule) front(retry bool) *batchState {
	q, fromEnd := s.queue(retry)
	if fromEnd {
		return q.back()
	}
	return q.front()
}

// pop removes and returns the result of front.
func (s *schedule) pop(retry bool) *batchState {
	q, fromEnd := s.queue(retry)
	if fromEnd {
		return q.popBack()
	}
	return q.pop()
}

// pick removes the result of front and assigns it a slot.
func (s *schedule) pick(retry bool) *batchState {
	_, fromEnd := s.queue(retry)
	bs := s.pop(retry)
	switch {
	case retry:
		s.retriesInFlight++
	case fromEnd:
		s.owed, s.sinceOldest = max(0, s.owed-1), s.sinceOldest+1
	default:
		s.owed, s.sinceOldest = max(0, s.owed-1), 0
	}
	bs.overtook = fromEnd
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
