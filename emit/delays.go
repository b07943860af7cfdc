package emit

import (
	"cmp"
	"container/heap"
	"time"

	"penstock/event"
)

// delays holds the events whose delay has not ended. It keeps only their places in the log, so that a million of them do
// not stop the events behind them. It knows nothing of the kind of emitter. The zero value is empty.
//
// Invariant: on an ordered channel all events have the same delay, and none is admitted before an earlier one.
type delays struct {
	heap   delayHeap
	oldest delayed // no event of the heap is older; it may have left since the last findOldest
}

type delayed struct {
	due, accepted int64 // the cluster's time
	seq, key      uint64
	position      event.Position
	bytes         int
}

// delaysPerBatch delayed events take the memory of one batch in the Capacity.
const delaysPerBatch = 8

func (d *delays) len() int { return len(d.heap) }

// asBatches returns the number of tracked batches that would take the same memory.
func (d *delays) asBatches() int { return d.len() / delaysPerBatch }

// notDue counts the events whose delay ends after now.
func (d *delays) notDue(now time.Time) int { return d.len() - d.heap.overdue(0, now.UnixNano()) }

func (d *delays) add(e delayed) {
	heap.Push(&d.heap, e)
	if d.len() == 1 {
		d.oldest = e
	}
}

// next returns the event that is due first, and pop removes it. There must be one.
func (d *delays) next() delayed { return d.heap[0] }
func (d *delays) pop() delayed  { return heap.Pop(&d.heap).(delayed) }

func (d *delays) findOldest() {
	for i := range d.heap {
		if i == 0 || d.heap[i].seq < d.oldest.seq {
			d.oldest = d.heap[i]
		}
	}
}

// delayHeap orders events by the end of their delay, then by age.
type delayHeap []delayed

// overdue counts the events at and below node i whose delay has ended.
func (h delayHeap) overdue(i int, now int64) int {
	if i >= len(h) || h[i].due > now {
		return 0
	}
	return 1 + h.overdue(2*i+1, now) + h.overdue(2*i+2, now)
}

func (h delayHeap) Len() int { return len(h) }
func (h delayHeap) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].due, h[j].due), cmp.Compare(h[i].seq, h[j].seq)) < 0
}
func (h delayHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *delayHeap) Push(x any)   { *h = append(*h, x.(delayed)) }
func (h *delayHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	if cap(*h) > 1024 && len(*h) < cap(*h)/4 {
		*h = append(delayHeap(nil), *h...)
	}
	return last
}
