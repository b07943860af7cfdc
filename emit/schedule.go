package emit

import (
	"container/heap"
	"slices"
	"time"
)

// schedule holds the batches not blocked by a lane. It has a queue of first attempts, a queue of due
// retries, and a heap of retries that are not due yet.
type schedule struct {
	first, again fifo[*trackedBatch]
	waiting      retryHeap

	slots            *slots
	lastPickWasRetry bool
	owed             int // first attempts that go before the next retry
	oldestFailed     int // first attempts from the head of their queue, in a row
	sinceOldest      int // first attempts from elsewhere, in a row
	search           search
	retriesFailed    int
}

const (
	// burstFailures failures in a row suggest that the queue of first attempts begins with a burst of failing events.
	burstFailures = 8
	// latestRetries bounds the work of preferNewestRetry.
	latestRetries = 1024
	// yieldTurns limits attempts that will probably fail to one in 16, while others wait.
	yieldTurns = 15
)

// searching reports whether first attempts start from other places than the head of their queue, to get past a burst
// of failing events. One in 16 still starts from the head, and the first success there ends this.
func (s *schedule) searching() bool { return s.oldestFailed >= burstFailures }

// learn notes whether the attempt at bs has failed. Call it before the attempt is counted.
func (s *schedule) learn(bs *trackedBatch, failed bool) {
	switch {
	case bs.attempts > 0 && failed:
		s.owed = min(s.owed+yieldTurns, yieldTurns*s.slots.size) // first attempts go ahead
		if s.retriesFailed++; s.retriesFailed%2 == 1 {
			s.preferNewestRetry()
		}
	case bs.attempts > 0:
	case bs.pushed.origin != oldest:
		s.search.learn(bs, failed)
	case failed:
		s.oldestFailed++
	default:
		s.oldestFailed, s.search = 0, search{}
	}
}

// preferNewestRetry lets the newest event among the latest due retries go next. It has probably met a passing fault,
// and must not wait behind thousands of events that always fail.
func (s *schedule) preferNewestRetry() {
	all := s.again.all()
	if len(all) < 2 {
		return
	}
	newest := len(all) - 1
	for i := max(0, len(all)-latestRetries); i < len(all); i++ {
		if all[i].first > all[newest].first {
			newest = i
		}
	}
	s.again.pushFront(s.again.take(newest))
}

// remove takes the matching retries out of the schedule, and returns them.
func (s *schedule) remove(match func(*trackedBatch) bool) (removed []*trackedBatch) {
	take := func(bs *trackedBatch) bool {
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
func (s *schedule) add(bs *trackedBatch, now time.Time) {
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
		s.add(heap.Pop(&s.waiting).(*trackedBatch), now)
	}
}

// ready reports whether a slot is free and a batch is waiting for it.
func (s *schedule) ready() bool { return s.slots.anyFree() && s.first.len()+s.again.len() > 0 }

// next reports whether it is the turn of a retry. The two queues take turns while the retries succeed.
func (s *schedule) next() (retry bool) {
	return s.offers(true) && (s.first.len() == 0 || !s.lastPickWasRetry && s.owed == 0)
}

// offers reports whether a batch of the chosen queue may start. Retries use at most half of the slots, also while
// the others are idle, because an attempt that hangs cannot give its slot back.
func (s *schedule) offers(retry bool) bool {
	if retry {
		return s.again.len() > 0 && s.slots.retries < max(1, s.slots.size/2)
	}
	return s.first.len() > 0
}

// queue returns the queue of due retries, or that of first attempts.
func (s *schedule) queue(retry bool) *fifo[*trackedBatch] {
	if retry {
		return &s.again
	}
	return &s.first
}

// choose returns the chosen queue, which must be non-empty, and the index of its next batch.
func (s *schedule) choose(retry bool) (q *fifo[*trackedBatch], i int, from origin) {
	if retry {
		return &s.again, 0, oldest
	}
	if s.searching() && s.sinceOldest < yieldTurns && s.first.len() > 1 {
		i, from = s.search.next(s.first.all())
	}
	return &s.first, i, from
}

// front returns the next batch of the chosen queue, which must be non-empty.
func (s *schedule) front(retry bool) *trackedBatch {
	q, i, _ := s.choose(retry)
	return q.all()[i]
}

// pop removes and returns the result of front.
func (s *schedule) pop(retry bool) *trackedBatch {
	q, i, from := s.choose(retry)
	bs := q.take(i)
	if bs.pushed.origin = from; from == sample {
		s.search.samples++
	}
	return bs
}

// pick removes the result of front and assigns it a slot.
func (s *schedule) pick(retry bool) *trackedBatch {
	bs := s.pop(retry)
	switch {
	case retry:
		s.slots.retries++
	case bs.pushed.origin == oldest:
		s.owed, s.sinceOldest = max(0, s.owed-1), 0
	default:
		s.owed, s.sinceOldest = max(0, s.owed-1), s.sinceOldest+1
	}
	s.slots.used++
	s.lastPickWasRetry = retry
	bs.phase = phaseSending
	if retry {
		bs.phase = phaseRetrying
	}
	return bs
}

// release frees the slot of bs.
func (s *schedule) release(bs *trackedBatch) {
	s.slots.used--
	if bs.phase == phaseRetrying {
		s.slots.retries--
	}
	if bs.phase != phaseGivingUp {
		bs.phase = phaseWaiting
	}
}

// retryHeap orders batches by due time, then by age.
type retryHeap []*trackedBatch

func (h retryHeap) Len() int { return len(h) }
func (h retryHeap) Less(i, j int) bool {
	if !h[i].due.Equal(h[j].due) {
		return h[i].due.Before(h[j].due)
	}
	return h[i].first < h[j].first
}
func (h retryHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *retryHeap) Push(x any)   { *h = append(*h, x.(*trackedBatch)) }
func (h *retryHeap) Pop() any {
	old := *h
	n := len(old) - 1
	bs := old[n]
	old[n] = nil
	*h = old[:n]
	return bs
}
