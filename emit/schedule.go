package emit

import (
	"container/heap"
	"slices"
	"time"
)

// schedule holds the batches of push that are free of their lanes and have no slot. The chooser decides which goes next.
type schedule struct {
	firstAttempts, retries fifo[*trackedBatch] // are due
	notDue                 retryHeap           // wait for their backoff, or while their key is throttled
	held                   fifo[*trackedBatch] // wait for an operator (held.go)
	rejected               fifo[*trackedBatch] // wait to become dead letters without another attempt (held.go)
}

// queueKind names one of the two queues of due batches.
type queueKind uint8

const (
	firstQueue queueKind = iota
	retryQueue
)

// queueOf returns the queue in which the batch waits once it is due.
func queueOf(batch *trackedBatch) queueKind {
	if batch.attempts > 0 {
		return retryQueue
	}
	return firstQueue
}

func (s *schedule) queue(kind queueKind) *fifo[*trackedBatch] {
	if kind == retryQueue {
		return &s.retries
	}
	return &s.firstAttempts
}

// anyDue reports whether a batch waits for a slot.
func (s *schedule) anyDue() bool { return s.firstAttempts.len()+s.retries.len() > 0 }

// heldCount counts the batches that get no automatic attempt, because they wait for an operator or to become dead letters.
func (s *schedule) heldCount() int { return s.held.len() + s.rejected.len() }

// onlyHeld reports whether batches wait, but none of them will be sent without an operator.
func (s *schedule) onlyHeld() bool { return s.heldCount() > 0 && !s.anyDue() && len(s.notDue) == 0 }

// remove takes the matching retries and held batches out of the schedule, and returns them.
func (s *schedule) remove(match func(*trackedBatch) bool) (removed []*trackedBatch) {
	take := func(batch *trackedBatch) bool {
		if !match(batch) {
			return false
		}
		removed = append(removed, batch)
		return true
	}

	s.retries.deleteFunc(take)
	s.held.deleteFunc(take)
	s.rejected.deleteFunc(take)
	s.notDue = slices.DeleteFunc(s.notDue, take)
	if len(removed) > 0 {
		heap.Init(&s.notDue)
	}
	return removed
}

// removeOne is remove for one batch, and reports whether it was there. It doesn't rebuild the heap.
func (s *schedule) removeOne(batch *trackedBatch) bool {
	for _, queue := range []*fifo[*trackedBatch]{&s.held, &s.rejected, &s.retries} {
		if i := slices.Index(queue.all(), batch); i >= 0 {
			queue.take(i)
			return true
		}
	}

	i := slices.Index(s.notDue, batch)
	if i >= 0 {
		heap.Remove(&s.notDue, i)
	}
	return i >= 0
}

// add puts the batch into the appropriate queue.
func (s *schedule) add(batch *trackedBatch, now time.Time) {
	switch held := batch.pushed.heldAfter != nil; {
	case held && batch.pushed.mustGiveUp:
		s.rejected.push(batch)
	case held:
		s.held.push(batch)
	case batch.due.After(now):
		heap.Push(&s.notDue, batch)
	default:
		s.queue(queueOf(batch)).push(batch)
	}
}

// promoteDue moves due batches from the heap to their queue.
func (s *schedule) promoteDue(now time.Time) {
	for len(s.notDue) > 0 && !s.notDue[0].due.After(now) {
		s.add(heap.Pop(&s.notDue).(*trackedBatch), now)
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
	batch := old[n]
	old[n] = nil
	*h = old[:n]
	return batch
}
