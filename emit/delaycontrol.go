package emit

import (
	"cmp"
	"container/heap"
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"penstock/internal/spec"
)

// DelayedBatch is a batch that waits for its time. Some events between First and Last may be resolved.
type DelayedBatch struct {
	Due   int64  `json:"due"` // the cluster's time, in Unix nanoseconds
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// Compare orders batches by their time, then by age.
func (b DelayedBatch) Compare(o DelayedBatch) int {
	if b.Due != o.Due {
		return cmp.Compare(b.Due, o.Due)
	}
	return cmp.Compare(b.Last, o.Last)
}

// Delayed returns up to limit batches that are not yet due, starting after the given cursor. Only Due and Last need to be
// set in the cursor.
func (c *Control) Delayed(ctx context.Context, after DelayedBatch, limit int) ([]DelayedBatch, error) {
	response := make(chan []DelayedBatch, 1)
	if err := c.call(ctx, func(r *runner) { response <- r.delays.heap.list(r.cfg.Now().UnixNano(), after, limit) }); err != nil {
		return nil, err
	}
	return <-response, nil
}

// list returns the earliest batches that follow the cursor and are not yet due. Once it has more than limit of them, it skips
// every subtree whose root is later than the earliest limit.
func (h delayHeap) list(now int64, after DelayedBatch, limit int) (chosen []DelayedBatch) {
	latest := DelayedBatch{Due: math.MaxInt64}
	keepEarliest := func() {
		slices.SortFunc(chosen, DelayedBatch.Compare)
		if len(chosen) > limit {
			latest, chosen = chosen[limit], chosen[:limit]
		}
	}

	var visit func(i int)
	visit = func(i int) {
		if i >= len(h) {
			return
		}

		b := DelayedBatch{Due: h[i].due, First: h[i].first, Last: h[i].last()}
		if b.Compare(latest) > 0 {
			return
		}

		if b.Due > now && b.Compare(after) > 0 {
			chosen = append(chosen, b)
		}
		if len(chosen) > 2*limit {
			keepEarliest()
		}

		visit(2*i + 1)
		visit(2*i + 2)
	}

	visit(0)
	keepEarliest()
	return chosen
}

// find returns the index of the batch that contains seq, or -1.
func (h delayHeap) find(seq uint64) int {
	return slices.IndexFunc(h, func(d delayed) bool { return d.first <= seq && seq <= d.last() })
}

// cancelledAtOnce balances the cost of a pass over the heap against how current the counts are. A heap of up to this many
// batches is updated after each cancellation. A larger one waits for the next periodic visit, or for this many events.
const cancelledAtOnce = 1 << 14

// DropCancelled frees the memory and the capacity of delayed events whose cancellation is in this node's state. Without
// the call, the Run notices a cancellation only at the event's due time.
func (c *Control) DropCancelled(ctx context.Context, seqs []uint64) error {
	return c.call(ctx, func(r *runner) {
		d := &r.delays
		d.cancelled = append(d.cancelled, seqs...)

		if len(d.heap) <= cancelledAtOnce || len(d.cancelled) >= cancelledAtOnce {
			r.refreshAt = time.Time{} // This makes everySecond due.
		}
	})
}

// dropCancelled counts the batches with cancelled events again, and removes those that have no event left.
func (r *runner) dropCancelled() {
	d := &r.delays
	cancelled := d.cancelled
	d.cancelled = nil
	if len(cancelled) == 0 || r.cfg.Resolved == nil {
		return
	}
	slices.Sort(cancelled)

	kept := d.heap[:0]
	for _, batch := range d.heap {
		if anyIn(cancelled, batch.first, batch.last()) {
			d.events -= int(batch.events)
			batch.events = r.countPending(batch.first, batch.last())
			d.events += int(batch.events)
		}
		if batch.events > 0 {
			kept = append(kept, batch)
		}
	}

	if len(kept) < cap(kept)/4 {
		kept = slices.Clone(kept)
	}
	d.heap = kept
	heap.Init(&d.heap)
}

// anyIn reports whether a sorted list, which must not be empty, has a number in first..last.
func anyIn(sorted []uint64, first, last uint64) bool {
	if last < sorted[0] || first > sorted[len(sorted)-1] {
		return false
	}
	i, _ := slices.BinarySearch(sorted, first)
	return sorted[i] <= last
}

func (r *runner) countPending(first, last uint64) (n uint32) {
	for seq := first; seq <= last; seq++ {
		if !r.cfg.Resolved(seq, seq) {
			n++
		}
	}
	return n
}

// SendNow ends the delay of the batch that contains seq, and waits for the result of its first attempt. For a queue it
// waits until the workers can receive the event, also under another owner. The status has no ID. If mayHaveEnded is false,
// the call has changed nothing.
func (c *Control) SendNow(ctx context.Context, seq uint64) (status ReplayStatus, mayHaveEnded bool) {
	var ended atomic.Bool
	status = c.awaitAttempt(ctx, func(r *runner, response chan<- ReplayStatus) { ended.Store(r.sendNow(seq, response)) })
	return status, ended.Load() || status.State == ReplayUnknown
}

// earlyNeedsNoOrder is the reason why an event of an ordered channel cannot be sent early.
const earlyNeedsNoOrder = "not sent: sending early needs order: none, because the event would overtake earlier ones"

// sendNow reports whether it has ended the delay. The response then follows after the attempt.
func (r *runner) sendNow(seq uint64, response chan<- ReplayStatus) bool {
	d := &r.delays
	i := d.heap.find(seq)
	switch {
	case r.cfg.Order != spec.OrderNone:
		response <- ReplayStatus{State: ReplayForbidden, Detail: earlyNeedsNoOrder}
	case i < 0 && seq <= r.reader.after:
		response <- ReplayStatus{State: ReplayInProgress}
	case i < 0 || !r.mayStart():
		response <- ReplayStatus{State: ReplayNotSent, Detail: "the emitter is not ready for it; try again"}
	default:
		e := heap.Remove(&d.heap, i).(delayed)
		if d.len() == len(d.heap) {
			d.dueSince = r.cfg.Now().UnixNano()
		}
		d.due.pushFront(e)

		if d.early == nil {
			d.early = map[uint64]chan<- ReplayStatus{}
		}
		d.early[e.first] = response
		return true
	}
	return false
}

// admitEarly admits a batch whose operator waits for the result.
func (r *runner) admitEarly(b *Batch, operator chan<- ReplayStatus) {
	batch := r.admit(*b)
	if batch == nil {
		operator <- ReplayStatus{State: ReplayResolved}
		return
	}

	batch.dueAt = r.cfg.Now().UnixNano()
	batch.operator = operator
	r.mode.released(batch)
}

// released does nothing, because the operator waits for the result of the first attempt. The next Run learns of the early
// release only if that attempt fails.
func (*push) released(*trackedBatch) {}

// released records in the log that the event is no longer delayed, because a worker may not receive it until much later.
func (p *pull) released(batch *trackedBatch) {
	m := p.messages[batch.first]
	m.firstDue = time.Unix(0, batch.dueAt)
	m.since = m.firstDue
	p.note(m, Outcome{Class: classUnparked, Reason: "an operator has ended its delay"})
	p.run.outbox.afterCommit(func() { m.respondQueued("the queue offers it now") })
}
