package emit

import (
	"context"
	"errors"
	"time"

	"penstock/delivery"
	"penstock/internal/spec"
)

type readDone struct {
	c   Compaction
	err error
}

// readMore reads the next compaction if the window, the memory and the queue of first attempts have room.
// That queue only needs to keep the slots busy.
func (r *runner) readMore(now time.Time) {
	if r.reading || r.held || now.Before(r.readAt) || r.loaded >= r.cfg.MemoryBytes ||
		r.sched.first.len() >= max(32, 2*r.sched.slots) || r.lettersFull() || r.windowFull() {
		return
	}
	// With a single lane, reading far ahead cannot find anything to send.
	if r.cfg.Order == spec.OrderTotal && (r.admitted.len() >= totalAhead || r.loaded >= r.cfg.MemoryBytes/2) {
		return
	}
	r.reading = true
	after := r.after
	r.helpers.Go(func() {
		c, err := r.deps.Source.Next(r.readCtx, after)
		r.reads <- readDone{c: c, err: err}
	})
}

// totalAhead bounds the compactions read ahead under order total.
const totalAhead = 1024

// windowFull reports whether the next read would exceed the window.
func (r *runner) windowFull() bool { return r.beyond(max(r.after+1, r.ahead)) }

// beyond reports whether an outcome starting at seq is outside the state machine's window. Proposing it would
// deadlock, because the whole proposal is rejected, including any outcome that advances the window.
func (r *runner) beyond(seq uint64) bool {
	return r.admitted.len() > 0 && seq-r.admitted.front().first >= r.cfg.Window
}

func (r *runner) onRead(d readDone) {
	r.reading = false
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
	// The window counts deliveries, so continue after the compaction's last one.
	r.after = max(d.c.First, d.c.Last)
	r.admit(d.c)
}

// admit starts tracking a compaction. Poison is given up immediately. Under at-most-once, deliveries already
// announced are lost. The rest enter their lanes.
func (r *runner) admit(c Compaction) {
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
	cs.attempts = c.Prior.Attempts
	cs.firstFailed, cs.lastFailed = c.Prior.FirstFailed, c.Prior.LastFailed
	now := time.Now()
	if cs.attempts > 0 {
		// Continue the previous owner's schedule. A clock change must not lengthen the wait.
		wait := Next(r.cfg.Emitter.Retry, cs.seed, cs.tried(c.Prior.Class), r.lanes.binds(good) && r.cfg.OnKeyFailure == "park", 0).At.Sub(cs.lastFailed)
		cs.due = now.Add(min(wait, wait-r.cfg.Now().Sub(cs.lastFailed)))
	}
	if r.lanes.enter(cs) {
		r.sched.add(cs, now)
	}
	if cs.blocked > 0 || cs.due.After(now) {
		r.shed(cs)
	}
}

func (r *runner) track(c *Compaction, deliveries []Delivery) *compactionState {
	cs := &compactionState{
		id: c.ID, first: c.First, last: c.Last, seed: Seed(r.cfg.EmitterRef, c.First),
		deliveries: deliveries, bytes: weight(deliveries),
	}
	r.loaded += cs.bytes
	r.admitted.push(cs)
	return cs
}

// shed drops a waiting compaction's payload if over half the memory is in use. It is reloaded later.
func (r *runner) shed(cs *compactionState) {
	if r.loaded > r.cfg.MemoryBytes/2 {
		r.unload(cs)
	}
}

func (r *runner) unload(cs *compactionState) {
	if cs.deliveries != nil {
		r.loaded -= cs.bytes
		cs.deliveries = nil
	}
}

// finish removes cs from the window after its final outcome is committed.
func (r *runner) finish(cs *compactionState) {
	cs.done = true
	if cs.backlog {
		cs.backlog = false
		r.givingUp--
	}
	r.unload(cs)
	r.forget(cs)
	r.unpark(cs)
	r.leaveLanes(cs)
	for r.admitted.len() > 0 && r.admitted.front().done {
		r.admitted.pop()
	}
}

func (r *runner) leaveLanes(cs *compactionState) {
	if cs.keys == nil {
		return
	}
	now := time.Now()
	for _, free := range r.lanes.leave(cs) {
		r.sched.add(free, now)
	}
}

// exceedsMemory reports whether cs needs a reload that does not fit in memory now. Any size fits if nothing
// else is in flight or waiting for the volume.
func (r *runner) exceedsMemory(cs *compactionState) bool {
	others := r.sched.inFlight + len(r.letters) + len(r.writing)
	return cs.deliveries == nil && others > 0 && r.loaded+r.reloading+cs.bytes > r.cfg.MemoryBytes
}

// reserve accounts for the payload about to be reloaded, until the attempt ends.
func (r *runner) reserve(cs *compactionState) {
	if cs.deliveries == nil {
		cs.reserved = cs.bytes
		r.reloading += cs.reserved
	}
}

// reload reads a dropped payload again. ok is false if the compaction is no longer pending.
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

// reloadTimeout is needed because Source.Next blocks if the last compaction was resolved elsewhere.
const reloadTimeout = 10 * time.Second
