package emit

import (
	"context"
	"errors"
	"sort"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

type readDone struct {
	c        Batch
	err      error
	spillKey uint64 // set for a refill
}

func (r *runner) startReads(now time.Time) {
	if !r.stop.stopping {
		r.refill(now)
		r.readMore(now)
	}
}

// wantsMore reports whether the memory and the queue of first attempts have room. That queue only needs to
// keep the slots busy, unless the runner is looking for newer events.
func (r *runner) wantsMore() bool {
	return !r.held && r.loaded+r.reloading < r.cfg.MemoryBytes && r.waiting < r.cfg.MaxWaiting && !r.lettersFull() &&
		(r.sched.first.len() < max(32, 2*r.sched.slots) || r.sched.newestFirst)
}

// readMore reads the next batch if there is room for it.
func (r *runner) readMore(now time.Time) {
	if r.reading || now.Before(r.readAt) || !r.wantsMore() || r.windowFull() {
		return
	}
	// With a single lane, reading far ahead cannot find anything to send.
	if r.cfg.Order == spec.OrderTotal && (r.admitted.len() >= totalAhead || r.loaded >= r.cfg.MemoryBytes/2) {
		return
	}
	r.reading = true
	after := r.after
	r.helpers.Go(func() {
		r.next.c, r.next.err = r.deps.Source.Next(r.readCtx, after)
		r.reads <- &r.next
	})
}

// totalAhead bounds the batches read ahead under order total.
const totalAhead = 1024

// windowFull reports whether the next read would exceed the window.
func (r *runner) windowFull() bool { return r.beyond(max(r.after+1, r.ahead)) }

// beyond reports whether an outcome starting at seq is outside the state machine's window. Proposing it would
// deadlock, because the whole proposal is rejected, including any outcome that advances the window.
func (r *runner) beyond(seq uint64) bool {
	distance := seq - r.oldest(seq)
	if distance >= r.window {
		r.window = r.cfg.Window()
	}
	return distance >= r.window
}

// oldest returns the start of the oldest unresolved batch that was read, or seq if that is lower.
func (r *runner) oldest(seq uint64) uint64 {
	if r.admitted.len() > 0 {
		seq = min(seq, r.admitted.front().first)
	}
	if r.spill.count == 0 { // even an empty map is slow to iterate
		return seq
	}
	for _, firsts := range r.spill.byKey {
		seq = min(seq, firsts.front())
	}
	return seq
}

func (r *runner) onRead(d *readDone) {
	r.reading = false
	defer func() { *d = readDone{} }() // releases the payload
	if r.stop.stopping || r.readCtx.Err() != nil {
		return
	}
	err := d.err
	if err == nil && d.c.First <= r.after {
		err = errors.New("the source went backwards")
	}
	if err != nil {
		r.readErrs++
		r.readAt = time.Now().Add(pause(100*time.Millisecond, 5*time.Second, r.readErrs))
		if r.readErrs == 1 {
			r.log.Error("pending deliveries cannot be read", "after", r.after, "error", err)
		}
		return
	}
	if r.readErrs > 0 {
		r.log.Info("pending deliveries can be read again")
	}
	r.readErrs, r.readAt = 0, time.Time{}
	last := lastStretch(d.c.Deliveries)
	if r.cfg.Emitter.Kind == spec.KindPlugin { // each event may get an outcome of its own
		last = d.c.Last
	}
	if r.beyond(last) {
		// Deliveries resolved by earlier Runs left a gap. Read this again once the window has advanced.
		r.ahead = last
		return
	}
	if r.mustAwaitSpill(&d.c) {
		r.readAt = time.Now().Add(time.Second)
		return
	}
	// The window counts deliveries, so continue after the batch's last one.
	r.after = max(d.c.First, d.c.Last)
	if !r.trySpill(&d.c) {
		r.admit(d.c)
	}
}

// admit starts tracking a batch. Poison is given up immediately. Under at-most-once, deliveries already
// announced are lost. The rest enter their lanes.
func (r *runner) admit(c Batch) {
	good, poison := split(c.Deliveries)
	if len(poison) > 0 {
		cs := r.track(&c, poison)
		r.giveUp(cs, delivery.Poison, delivery.ClassPoison, delivery.ReasonNeverSent, cs.newOutcome(r.cfg.Now()))
	}
	if len(good) == 0 {
		return
	}
	cs := r.track(&c, good)
	if r.atMostOnce() && (c.Prior.Attempted || c.Prior.Attempts > 0) {
		out := cs.newOutcome(r.cfg.Now())
		out.Class, out.Reason = delivery.ClassTransient, "the only attempt was announced and has no outcome"
		if !c.Prior.Attempted {
			out.Reason = "it was attempted before the channel became at-most-once"
		}
		r.resolve(cs, delivery.Lost, out)
		return
	}
	now, free := time.Now(), r.lanes.enter(cs)
	if c.Prior.Attempts > 0 {
		r.resume(cs, c.Prior, now)
	}
	if free {
		r.sched.add(cs, now)
	}
	if !free || cs.due.After(now) || r.sched.newestFirst {
		r.shed(cs)
	}
}

// resume continues the schedule of an earlier Run, including the wait that the destination asked for (R10).
func (r *runner) resume(cs *batchState, p Prior, now time.Time) {
	cs.attempts, cs.firstFailed, cs.lastFailed, cs.paused = p.Attempts, p.FirstFailed, p.LastFailed, p.Paused
	failed := now.Add(-max(0, r.cfg.Now().Sub(p.LastFailed))) // a clock change must not lengthen the wait
	cs.due = failed.Add(r.plan(cs, p.Class, p.RetryAfter).At.Sub(p.LastFailed))
	r.noteAnswer(cs, failed, p.Status, p.RetryAfter)
}

func (r *runner) track(c *Batch, deliveries []Delivery) *batchState {
	cs := &batchState{
		id: c.ID, first: c.First, last: c.Last, seed: Seed(r.cfg.EmitterRef, c.First),
		deliveries: deliveries, bytes: weight(deliveries), key: commonKey(r.cfg.Order, deliveries),
	}
	r.loaded += cs.bytes
	r.waiting++
	all := r.admitted.all()
	if n := len(all); n > 0 && all[n-1].first > cs.first { // it comes from the spill
		r.admitted.insert(sort.Search(n, func(i int) bool { return all[i].first > cs.first }), cs)
		return cs
	}
	r.admitted.push(cs)
	return cs
}

// shed drops a waiting batch's payload if over half the memory is in use. It is reloaded later.
func (r *runner) shed(cs *batchState) {
	if r.loaded > r.cfg.MemoryBytes/2 {
		r.unload(cs)
	}
}

func (r *runner) unload(cs *batchState) {
	if cs.deliveries != nil {
		r.loaded -= cs.bytes
		cs.deliveries = nil
	}
}

// finish removes cs from the window after its final outcome is committed.
func (r *runner) finish(cs *batchState) {
	cs.done = true
	r.waiting--
	cs.answer(ReplayDelivered, "")
	if cs.backlog {
		cs.backlog = false
		r.givingUp--
	}
	r.unload(cs)
	r.forget(cs)
	r.setLimited(cs, false)
	r.leaveLanes(cs)
	for r.admitted.len() > 0 && r.admitted.front().done {
		r.admitted.pop()
	}
	if r.admitted.len() > 2*r.waiting+1024 { // finished ones pile up behind one that waits
		r.admitted.deleteFunc(func(cs *batchState) bool { return cs.done })
	}
}

func (r *runner) leaveLanes(cs *batchState) {
	if cs.keys == nil {
		return
	}
	now := time.Now()
	delete(r.stuck, cs)
	for _, free := range r.lanes.leave(cs) {
		r.sched.add(free, now)
	}
}

// exceedsMemory reports whether cs needs a reload that does not fit in memory now. Any size fits if nothing
// else is in flight or waiting for the volume.
func (r *runner) exceedsMemory(cs *batchState) bool {
	others := r.sched.inFlight + len(r.letters) + len(r.writing)
	return cs.deliveries == nil && others > 0 && r.loaded+r.reloading+cs.bytes > r.cfg.MemoryBytes
}

// reserve accounts for the payload about to be reloaded, until the attempt ends.
func (r *runner) reserve(cs *batchState) {
	if cs.deliveries == nil {
		cs.reserved = cs.bytes
		r.reloading += cs.reserved
	}
}

// reload reads a dropped payload again. ok is false if the batch is no longer pending.
func (r *runner) reload(ctx context.Context, first uint64) (deliveries []Delivery, ok bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	c, err := r.deps.Source.Next(ctx, first-1)
	if err != nil {
		return nil, true, err
	}
	good, _ := split(c.Deliveries)
	return good, c.First == first && len(good) > 0, nil
}

// reloadTimeout is needed because Source.Next blocks if the last batch was resolved elsewhere.
const reloadTimeout = 10 * time.Second
