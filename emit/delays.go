package emit

import (
	"cmp"
	"container/heap"
	"strconv"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

// delays holds the events of a queue whose delay has not ended. It keeps only their places in the log, so that a million
// of them do not stop the events behind them.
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

// delaysPerBatch delayed events take the memory of one batch in the Room.
const delaysPerBatch = 8

// tryDelay reports whether it has put b into the delays.
func (r *runner) tryDelay(b *Batch) bool {
	d, ordered := &b.Deliveries[0], r.cfg.Order != spec.OrderNone
	if r.cfg.Emitter.Queue == nil || b.Prior.Attempts > 0 || unsendable(d) {
		return false
	}
	delay := DelayOf(&d.Event, r.cfg.Emitter.Queue, r.cfg.Order)
	due := d.Accepted + int64(delay)
	// A search for a leased event must pass as many delayed ones as the Run that leased it, even if they are due by now.
	keep := ordered && len(r.delays.heap) > 0 || r.starter.mustRead()
	if !keep && (delay == 0 || due <= r.cfg.Now().UnixNano()) {
		return false
	}
	next := delayed{due: due, accepted: d.Accepted, seq: d.Seq, key: d.OrderKey, position: d.Position, bytes: weight(b.Deliveries)}
	if heap.Push(&r.delays.heap, next); len(r.delays.heap) == 1 {
		r.delays.oldest = next
	}
	return true
}

// DelayOf returns the time after its commit for which a queue keeps an event from the workers.
func DelayOf(e *event.Event, q *spec.Queue, order spec.Order) time.Duration {
	own, ok := e.Extension(event.ExtensionDelay)
	if !ok || order != spec.OrderNone {
		return q.Delay.Duration()
	}
	seconds, _ := strconv.Atoi(own) // only nodes write it
	return time.Duration(seconds) * time.Second
}

// nextDelay returns the time until the next delayed event can be admitted. ok is false if time alone does not help. The
// first ownRoom events need no room, because the delays may have taken all of it.
func (r *runner) nextDelay() (wait time.Duration, ok bool) {
	if len(r.delays.heap) == 0 || r.stop.stopping || !r.starter.wantsMore() || r.waiting >= ownRoom && !r.hasRoom() {
		return 0, false
	}
	next := &r.delays.heap[0]
	return time.Duration(next.due - r.cfg.Now().UnixNano()), r.spill.count < spillBatches || r.spill.byKey[next.key] == nil
}

// admitDelayed admits the events whose delay has ended, without their payload.
func (r *runner) admitDelayed() {
	for wait, ok := r.nextDelay(); ok && wait <= 0; wait, ok = r.nextDelay() {
		d := heap.Pop(&r.delays.heap).(delayed)
		b := Batch{First: d.seq, Last: d.seq, Deliveries: []Delivery{{Seq: d.seq, Position: d.position, Accepted: d.accepted, OrderKey: d.key}}}
		if r.trySpill(&b) {
			continue
		}
		bs := r.track(&b, b.Deliveries)
		bs.due = time.Now().Add(wait)
		r.starter.enter(bs, Prior{})
		r.memory.unload(bs)
		bs.bytes = d.bytes
	}
}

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
	if *h = (*h)[:len(*h)-1]; cap(*h) > 1024 && len(*h) < cap(*h)/4 {
		*h = append(delayHeap(nil), *h...)
	}
	return last
}
