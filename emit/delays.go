package emit

import (
	"cmp"
	"container/heap"
	"slices"
	"time"

	"penstock/internal/spec"
)

// delays holds the batches that were read before they were due. It keeps only their sequence numbers, so that a million of
// them do not stop the events behind them. A due batch is read again, and then admitted like a new one. It knows nothing of
// the kind of emitter. The zero value is empty.
//
//	heap ── its time has come ──> due ── a read begins ──> reading ──> admitted
//
// Invariant: on an ordered channel all events have the same delay, and none is admitted before an earlier one.
type delays struct {
	heap delayHeap

	// due is sorted in log order, because reading in order of due time would decode a log entry for each event.
	due      fifo[delayed]
	dueSince int64 // the earliest time in due and reading
	reading  []delayed
	readAt   time.Time // the earliest time for the next read

	events int    // total in heap, due and reading
	oldest uint64 // lower bound on the first sequence numbers; see findOldest

	cancelled []uint64 // sequence numbers that dropCancelled has yet to take out of the heap

	early map[uint64]chan<- ReplayStatus // the operators who wait for a batch, by its first sequence number
}

type delayed struct {
	due    int64 // the cluster's time
	first  uint64
	span   uint32 // its last sequence number, less first
	events uint32 // that are pending
	bytes  int
}

func (d *delayed) last() uint64 { return d.first + uint64(d.span) }

const (
	// delaysPerBatch delayed batches take the memory of one tracked batch.
	delaysPerBatch = 14

	// dueAtOnce bounds the batches that are sorted into log order together, and so how far one can fall behind a later time.
	dueAtOnce = 1 << 16

	// One read takes at most readDueBatches, and ends at readDueBytes.
	readDueBatches = 64
	readDueBytes   = 1 << 20

	// longestSleep bounds how late an event is if the cluster's time is corrected during the wait.
	longestSleep = time.Minute

	// clockMargin is how long after the time of a deliver_at its batch is read. The receiver judges by its own clock, which
	// may be a little behind this node's.
	clockMargin = 25 * time.Millisecond

	// longestWallWait is how far this node's wall clock may be behind the cluster's time before it counts as wrong.
	longestWallWait = 5 * time.Second
)

func (d *delays) len() int { return len(d.heap) + d.due.len() + len(d.reading) }

// asBatches returns the number of tracked batches that would take the same memory.
func (d *delays) asBatches() int { return d.len() / delaysPerBatch }

// notDue counts the events that are due after now.
func (d *delays) notDue(now time.Time) int {
	n := d.events - d.heap.overdue(0, now.UnixNano())
	for _, list := range [...][]delayed{d.due.all(), d.reading} {
		for i := range list {
			n -= int(list[i].events)
		}
	}
	return n
}

// overdueSince returns the earliest due time that has already passed, or zero if there is none.
func (d *delays) overdueSince(now time.Time) time.Time {
	switch {
	case d.len() > len(d.heap):
		return time.Unix(0, d.dueSince)
	case len(d.heap) > 0 && d.heap[0].due <= now.UnixNano():
		return time.Unix(0, d.heap[0].due)
	}
	return time.Time{}
}

// nextDue returns the first sequence number of the batch that is admitted next. There must be one.
func (d *delays) nextDue() uint64 {
	switch {
	case len(d.reading) > 0:
		return d.reading[0].first
	case d.due.len() > 0:
		return d.due.front().first
	}
	return d.heap[0].first
}

// add inserts a batch. Batches must be added in log order.
func (d *delays) add(e delayed) {
	if d.len() == 0 {
		d.oldest = e.first
	}
	heap.Push(&d.heap, e)
	d.events += int(e.events)
}

func (d *delays) findOldest() {
	d.oldest = ^uint64(0)
	for _, list := range [...][]delayed{d.heap, d.due.all(), d.reading} {
		for i := range list {
			d.oldest = min(d.oldest, list[i].first)
		}
	}
}

// takeDue moves the next due batches to reading, which must be empty. It stops once they reach maxBytes, and returns their size.
func (d *delays) takeDue(now int64, maxBytes int) (bytes int) {
	if d.due.len() == 0 && len(d.heap) > 0 {
		d.dueSince = d.heap[0].due
		for d.due.len() < dueAtOnce && len(d.heap) > 0 && d.heap[0].due <= now {
			d.due.push(heap.Pop(&d.heap).(delayed))
		}
		slices.SortFunc(d.due.all(), func(a, b delayed) int { return cmp.Compare(a.first, b.first) })
	}

	for d.due.len() > 0 && len(d.reading) < readDueBatches && bytes < maxBytes {
		bytes += d.due.front().bytes
		d.reading = append(d.reading, d.due.pop())
	}
	return bytes
}

// dueBy returns the time up to which batches count as due. With deliver_at it also waits for the wall clock, because this
// node's copy of the cluster's time can be ahead by half of a slow round trip, and a new leader keeps that error for
// minutes.
func (r *runner) dueBy() int64 {
	now := r.cfg.Now()
	if r.cfg.Emitter.DeliverAt == "" {
		return now.UnixNano()
	}

	if wall := time.Unix(0, r.cfg.Calendar.CurrentStamp(time.Now())); wall.Before(now) && now.Sub(wall) <= longestWallWait {
		now = wall
	}
	return now.Add(-clockMargin).UnixNano()
}

// tryDelay reports whether it has put b into the delays. A batch that had an attempt, or that an operator has released, is
// not delayed again.
func (r *runner) tryDelay(b *Batch) bool {
	due := LatestDue(b.Deliveries)

	// A batch that could be cancelled when it was read must be read again before it is sent. While a caller waits for a
	// read, this Run must get as far in the log as the earlier one did, so it also keeps the batches that are due by now.
	behindDelayed := r.cfg.Order != spec.OrderNone && r.delays.len() > 0
	mustKeep := b.Cancellable || behindDelayed || r.mode.mustRead()
	if !mustKeep && (due == 0 || due <= r.dueBy()) {
		return false
	}

	if b.Prior.Tried() || !slices.ContainsFunc(b.Deliveries, func(d Delivery) bool { return !unsendable(&d) }) {
		return false
	}

	due = max(due, b.Deliveries[0].Accepted)
	r.delays.add(delayed{
		due:    due,
		first:  b.First,
		span:   uint32(b.Last - b.First),
		events: uint32(len(b.Deliveries)),
		bytes:  weight(b.Deliveries),
	})
	return true
}

// nextDelay returns the time until delayed batches can be read. ok is false if time alone does not help.
func (r *runner) nextDelay() (wait time.Duration, ok bool) {
	d := &r.delays
	if d.len() == 0 || len(d.reading) > 0 || r.stop.stopping || r.memory.full() || r.letters.blocks() {
		return 0, false
	}

	// An operator's request to send early does not wait behind a backlog.
	if !r.mode.wantsMore() && len(d.early) == 0 {
		return 0, false
	}
	if !r.hasCapacityToResume() || r.farAhead() {
		return 0, false
	}

	if d.due.len() > 0 {
		return time.Until(d.readAt), true
	}

	wait = time.Duration(d.heap[0].due - r.dueBy())

	// Wake up slightly early, because the cluster's time may run 0.4 % faster than the timer.
	if wait > time.Second {
		wait = min(wait-wait/128, longestSleep)
	}
	return wait, true
}

// readDelayed starts to read the batches whose time has come.
func (r *runner) readDelayed() {
	if wait, ok := r.nextDelay(); !ok || wait > 0 {
		return
	}

	// Without room in the budget, read one batch at a time.
	maxBytes := 1
	if r.memory.cache.Grow(r.memory.cached()+readDueBytes, 100) {
		maxBytes = readDueBytes
	}

	r.memory.readingDue = r.delays.takeDue(r.dueBy(), maxBytes)
	if len(r.delays.reading) > 0 {
		r.reader.readDelayed(r.delays.reading, r.cfg.Resolved)
	}
}

// onDueRead admits the batches of a read. After a failure, it keeps the rest for another read.
func (r *runner) onDueRead(read dueRead) {
	d := &r.delays
	rest := d.reading
	d.reading = nil
	r.memory.readingDue = 0

	for i := range read.batches {
		b := &read.batches[i]
		if r.stop.stopping || r.mustAwaitSpill(b) {
			break
		}
		r.admitDue(rest[0], b)
		rest = rest[1:]
	}

	for _, e := range slices.Backward(rest) {
		d.due.pushFront(e)
	}

	if read.err != nil && d.readAt.IsZero() && !r.reader.stopped() {
		r.log.Error("delayed deliveries cannot be read", "error", read.err)
	}
	d.readAt = time.Time{}
	if len(rest) > 0 {
		d.readAt = time.Now().Add(time.Second)
	}
}

// admitDue ends the delay of e. b is empty if all its events were resolved meanwhile.
func (r *runner) admitDue(e delayed, b *Batch) {
	r.delays.events -= int(e.events)
	operator, isEarly := r.delays.early[e.first]
	switch {
	case isEarly:
		delete(r.delays.early, e.first)
		r.admitEarly(b, operator)
	case len(b.Deliveries) > 0 && !r.trySpill(b):
		r.admit(*b)
	}
}

// delayHeap orders batches by their time, then by age.
type delayHeap []delayed

// overdue counts the events at and below node i that are due.
func (h delayHeap) overdue(i int, now int64) int {
	if i >= len(h) || h[i].due > now {
		return 0
	}
	return int(h[i].events) + h.overdue(2*i+1, now) + h.overdue(2*i+2, now)
}

func (h delayHeap) Len() int { return len(h) }
func (h delayHeap) Less(i, j int) bool {
	return h[i].due < h[j].due || (h[i].due == h[j].due && h[i].first < h[j].first)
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
