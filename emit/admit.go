package emit

import (
	"cmp"
	"context"
	"sort"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// startReads starts the reads of the log that the Run is ready for. A batch is read for the first time when its turn comes,
// and read again if it was set aside, either for a delay (delays.go) or behind a backed-up key (spill.go).
func (r *runner) startReads(now time.Time) {
	// Every pass of the loop comes through here, which keeps the count current for other goroutines.
	r.deps.Control.delayed.Store(uint64(r.delays.events))

	if !r.stop.stopping {
		r.readDelayed()
		r.readSpilled(now)
		r.readNext(now)
	}
}

// wantsMore reports whether the mode needs another batch, and there is memory for it.
func (r *runner) wantsMore() bool {
	if r.memory.full() {
		return false
	}

	// A dead letter keeps its payload for its first write, even if the budget has no room.
	awaitsVolume := r.letters.blocks() || r.memory.enoughAhead(r.unwritten())
	wanted := !awaitsVolume && r.mode.wantsMore()
	return wanted || r.mode.mustRead()
}

// Saturated reports whether the Run reads no further because enough events wait for their attempts, and has committed the
// outcomes of the poison that it has read. A paused queue stays that way.
func (c *Control) Saturated(ctx context.Context) (bool, error) {
	response := make(chan bool, 1)
	err := c.call(ctx, func(r *runner) {
		hasEnough := !r.mode.wantsMore() || r.farAhead()
		response <- hasEnough && !r.reader.busy && r.unwritten() == 0 && r.outbox.empty()
	})
	if err != nil {
		return false, err
	}
	return <-response, nil
}

// readNext reads the next batch if it is wanted and the window allows it.
func (r *runner) readNext(now time.Time) {
	if r.reader.ready(now) && r.wantsMore() && !r.windowFull() && !r.farAhead() && r.hasCapacity() {
		r.reader.readNext()
	}
}

// farAhead reports whether the channel is totally ordered and enough batches are already queued in its single lane, so that
// reading more would not find anything to send.
func (r *runner) farAhead() bool {
	if r.cfg.Order != spec.OrderTotal {
		return false
	}

	// A queue needs a full receive behind its leased events.
	enoughUncached := r.memory.enoughAhead(r.atRest() - 2*MaxReceive)
	return r.admitted.len() >= totalAhead || r.memory.loaded >= r.cfg.MemoryBytes/2 || enoughUncached
}

// totalAhead bounds the batches read ahead under order total.
const totalAhead = 1024

// windowFull reports whether the next read would exceed the window.
func (r *runner) windowFull() bool { return r.beyond(max(r.reader.after+1, r.ahead)) }

// beyond reports whether an outcome starting at seq is outside the state machine's window. Proposing it would
// deadlock, because the whole proposal is rejected, including any outcome that advances the window.
func (r *runner) beyond(seq uint64) bool {
	return seq-r.oldest(seq) >= r.cfg.Window
}

// oldest returns the start of the oldest unresolved batch that was read, or seq if that is lower.
func (r *runner) oldest(seq uint64) uint64 {
	if r.admitted.len() > 0 {
		seq = min(seq, r.admitted.front().first)
	}
	if r.delays.len() > 0 {
		seq = min(seq, r.delays.oldest)
	}

	// Even an empty map is slow to iterate, so skip it.
	if r.spill.count == 0 {
		return seq
	}
	for _, firsts := range r.spill.byKey {
		seq = min(seq, firsts.front())
	}
	return seq
}

// onRead admits or spills the batch that was read ahead, or leaves it to be read again later.
func (r *runner) onRead() {
	c, ok := r.reader.take()
	if !ok || r.stop.stopping {
		return
	}

	// Any event may need an outcome of its own, so the whole batch must lie in the window.
	if r.beyond(c.Last) {
		r.ahead = c.Last // The batch is read again once the window has advanced.
		return
	}

	if r.tryDelay(&c) {
		r.reader.advance(&c)
		return
	}
	if r.mustAwaitSpill(&c) {
		r.reader.delay(time.Second)
		return
	}

	r.reader.advance(&c)
	if !r.trySpill(&c) {
		r.admit(c)
	}
}

// admit starts tracking a batch. Poison events and events meant for other emitters are resolved immediately. The rest are
// handed to the mode and returned. If there are none, admit returns nil.
func (r *runner) admit(b Batch) *trackedBatch {
	good, unsendable := split(b.Deliveries)
	for _, alike := range byReason(unsendable) {
		batch := r.track(&b, alike)
		reason := cmp.Or(OneLine(alike[0].Reason), delivery.ReasonInvalid)
		if alike[0].Foreign {
			r.resolve(batch, delivery.Filtered, Outcome{At: r.cfg.Now(), Reason: reason})
			continue
		}

		out := batch.newOutcome(r.cfg.Now())
		switch {
		case alike[0].ExpressionFailed:
			out.Cause = delivery.CauseExpression
			r.noteFailedExpression(len(alike), reason)
		case alike[0].Reason == "": // the channel accepted it as poison
			out.Cause = delivery.CauseInvalid
		}
		r.letters.add(batch, delivery.Poison, delivery.ClassPoison, reason, out)
	}

	if len(good) == 0 {
		return nil
	}

	if o := &b.Prior.Obstacle; o.Cause == delivery.CauseTransform && !b.Prior.Tried() {
		r.noteFailedExpression(o.Events, OneLine(o.Reason))
	}

	batch := r.track(&b, good)
	batch.expiry = r.expiryOf(&b, good)
	r.mode.enter(batch, b.Prior)
	return batch
}

// noteFailedExpression counts events for which the filter or the transform failed, and logs the first failure of the Run.
func (r *runner) noteFailedExpression(events int, reason string) {
	r.meter.expressionsFailed(events)
	if !r.expressionHasFailed {
		r.expressionHasFailed = true
		r.log.Warn("an expression fails for some events, so they are not sent", "reason", reason)
	}
}

// track starts tracking the given deliveries of b, and adds them to r.admitted in log order.
func (r *runner) track(b *Batch, deliveries []Delivery) *trackedBatch {
	batch := &trackedBatch{
		id:       b.ID,
		first:    b.First,
		last:     b.Last,
		seed:     Seed(r.cfg.EmitterRef, b.First),
		key:      commonKey(r.cfg.Order, deliveries),
		accepted: deliveries[0].Accepted,
	}

	// The due time is still in the future if an operator has sent the batch early.
	if due := LatestDue(deliveries); due != 0 {
		batch.dueAt = min(due, r.cfg.Now().UnixNano())
	}

	if r.waiting == 0 {
		r.progress.busySince = time.Now()
	}
	r.memory.load(batch, deliveries)
	r.waiting++

	// A batch that returns from the spill or from a delay may be older than those already admitted.
	all := r.admitted.all()
	if n := len(all); n > 0 && all[n-1].first > batch.first {
		r.admitted.insert(sort.Search(n, func(i int) bool { return all[i].first > batch.first }), batch)
		return batch
	}

	r.admitted.push(batch)
	return batch
}

// finish removes the batch from the window after its final outcome is committed.
func (r *runner) finish(batch *trackedBatch) {
	r.waiting--
	batch.respond(ReplayDelivered, "")
	r.mode.forget(batch)

	batch.phase = phaseFinished
	r.memory.unload(batch)
	r.memory.forget(batch)
	r.leaveLanes(batch)

	for r.admitted.len() > 0 && r.admitted.front().phase == phaseFinished {
		r.admitted.pop()
	}

	// Finished batches pile up behind one that is still waiting, so remove them from time to time.
	if r.admitted.len() > r.waiting+r.waiting/4+1024 {
		r.admitted.deleteFunc(func(batch *trackedBatch) bool { return batch.phase == phaseFinished })
	}
}

// leaveLanes removes the batch from its lanes and unblocks the batches that were waiting for it.
func (r *runner) leaveLanes(batch *trackedBatch) {
	if batch.keys == nil {
		return
	}

	now := time.Now()
	delete(r.stuck, batch)
	for _, free := range r.lanes.leave(batch) {
		r.mode.unblock(free, now)
	}
}
