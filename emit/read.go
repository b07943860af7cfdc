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

// readMore asks for the next compaction when there is room for it: in the window, in memory, and in the queue of first
// attempts, which needs to hold no more than keeps the slots busy.
func (r *runner) readMore(now time.Time) {
	if r.reading || r.held || now.Before(r.readAt) || r.loaded >= r.cfg.MemoryBytes ||
		r.sched.first.len() >= max(32, 2*r.sched.slots) || r.lettersFull() || r.windowFull() {
		return
	}
	// In one lane there is nothing to be found further on, so nothing is read that would have to be shed.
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

// windowFull tells whether what is read next would lie beyond the window of the oldest unresolved delivery.
func (r *runner) windowFull() bool { return r.beyond(max(r.after+1, r.ahead)) }

// beyond tells whether an outcome that begins at seq would be refused: the window is the state machine's, and it refuses the whole
// report, however often it comes, with the very outcome in it that would move the window on.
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
	if last := lastStretch(d.c.Deliveries); r.beyond(last) {
		// Earlier Runs have resolved what lies between, or its outcomes begin within it. It is read again once there is room.
		r.ahead = last
		return
	}
	// The window counts deliveries, so the walk goes on behind the compaction's last one.
	r.after = max(d.c.First, d.c.Last)
	r.admit(d.c)
}

// admit takes a compaction in: what is poison goes to the letters, what was announced under at-most-once is lost, the rest
// stands in its lanes.
func (r *runner) admit(c Compaction) {
	good, poison := split(c.Deliveries)
	if len(poison) > 0 {
		cs := r.track(&c, poison)
		r.giveUp(cs, delivery.Poison, delivery.ClassPoison, "the event is poison: it was kept but can never be delivered", cs.newOutcome(r.cfg.Now()))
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
		// The schedule goes on where the last owner stood. A clock that moved cannot make it wait longer than it would have.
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

// shed lets go of the payload of a work that waits when memory is more than half used; it is read again at its turn.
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

// finish takes a work whose end is committed out of the window.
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

// exceedsMemory tells whether the payload of a work would have to be read again and memory has no room for it now. One at a time may always
// be read, however large; what waits for the volume is still held.
func (r *runner) exceedsMemory(cs *compactionState) bool {
	others := r.sched.inFlight + len(r.letters) + len(r.writing)
	return cs.deliveries == nil && others > 0 && r.loaded+r.reloading+cs.bytes > r.cfg.MemoryBytes
}

// reserve counts what is about to be read again, until the attempt has ended.
func (r *runner) reserve(cs *compactionState) {
	if cs.deliveries == nil {
		cs.reserved = cs.bytes
		r.reloading += cs.reserved
	}
}

// reload reads the payload of a shed work again. ok is false when the source no longer has it pending.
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

// reloadTimeout bounds a reload: Next blocks when the compaction was resolved by somebody else and nothing follows it.
const reloadTimeout = 10 * time.Second
