package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/dispatch/deadletter"
	"penstock/node/storage/logread"
)

// outcomePoll is how often a step looks whether the emitter has committed the outcome of its parked batch.
const outcomePoll = 20 * time.Millisecond

// readParked gives a parked batch a step of its own, if the job selects any of its events. The step has no payload, because
// the emitter sends the batch.
func (r *letterReader) readParked(ctx context.Context, d *fsm.FailedDelivery) error {
	if !r.job.SelectsLetter(d) {
		return nil
	}

	var members []emit.Delivery
	var selected, dropped uint64
	var unreadable error
	err := deadletter.VisitMembers(ctx, r.Machine, r.Reader, d, &r.lastParked, func(n logread.Numbered) bool {
		var it item
		if it, unreadable = deadletter.LoggedOf(n.Item, n.Seq); unreadable != nil {
			return false
		}

		var drops bool
		if drops, unreadable = r.correctedFilterDrops(ctx, it); drops || unreadable != nil {
			dropped++
			return unreadable == nil
		}

		members = append(members, emit.Delivery{Seq: it.Seq, Position: it.Position, OrderKey: it.OrderKey})
		if r.cutter.selects(&it.Event) {
			selected++
		}
		return true
	})
	if err := errors.Join(err, unreadable); err != nil {
		return err
	}

	place := min(d.Seq, r.part.Next-1)
	if selected == 0 {
		r.cutter.skip(place, uint64(len(members))+dropped)
		return nil
	}

	open := r.cutter.open
	open.parked = true
	open.results.Skipped += dropped
	open.along = uint64(len(members)) - selected
	open.batch = emit.Batch{ID: d.ID, First: d.Seq, Last: members[len(members)-1].Seq, Deliveries: members}
	r.cutter.cut(place + 1)
	return nil
}

// correctedFilterDrops reports whether the emitter will resolve a parked event as filtered. Afterwards, the state couldn't tell
// that from a delivery.
func (r *letterReader) correctedFilterDrops(ctx context.Context, it item) (bool, error) {
	if _, failed := r.Machine.Excluded(r.job.EmitterRef, fsm.Batch{First: it.Seq, Last: it.Seq}); len(failed) == 0 {
		return false, nil
	}

	emitter, _ := r.Machine.Emitter(r.job.EmitterRef)
	result, err := r.gate.Again(ctx, &emitter.Spec, it.Event, it.Position, it.Accepted)
	return err == nil && result.Verdict == expr.NoMatch, err
}

// parkedSupplier is the replay.Supplier of a parked batch. The emitter commits what becomes of the batch, so the step reads
// its counts from the state.
type parkedSupplier struct {
	supplier
	members []emit.Delivery

	nextAttempt time.Time    // when the coming attempt was first prepared; zero before that
	lastAttempt time.Time    // likewise, of the attempt that has the result last
	last        *emit.Result // nil before the first attempt
}

// release has the emitter send the step's parked batch, and counts its events. Like an attempt, the wait for the emitter's
// commit lasts until attempts ends.
func (s supplier) release(ctx, attempts context.Context, turn *replay.Turn) error {
	p := &parkedSupplier{supplier: s, members: slices.Clone(s.batch.Deliveries)}
	if err := turn.Release(ctx, p); err != nil {
		return err
	}

	// A failure without an attempt has nothing to commit, so only the wait for a success is open-ended.
	giveUp := time.Now().Add(callTimeout)
	for p.awaitsCommit() && (p.last.OK || time.Now().Before(giveUp)) {
		if !loop.Sleep(attempts, outcomePoll) {
			return attempts.Err()
		}
	}

	p.count()
	return nil
}

// stuck looks up the batch by the first of its events that is still pending.
func (p *parkedSupplier) stuck() (fsm.FailedDelivery, bool) {
	for _, member := range p.members {
		if !p.deps.Machine.Resolved(p.job.EmitterRef, member.Seq) {
			return p.deps.Machine.StuckAt(p.job.EmitterRef, member.Seq)
		}
	}
	return fsm.FailedDelivery{}, false
}

func (p *parkedSupplier) awaitsCommit() bool {
	d, stuck := p.stuck()
	return stuck && p.last != nil && d.At < p.lastAttempt.UnixNano()
}

// Ready fails unless the job may send now. It empties the batch if that is no longer stuck.
func (p *parkedSupplier) Ready() error {
	if err := p.mayAct(); err != nil {
		return err
	}

	if _, stuck := p.stuck(); !stuck {
		p.batch.Deliveries = nil
	}
	if p.nextAttempt.IsZero() {
		p.nextAttempt = p.cfg.Now()
	}
	return nil
}

// Settle keeps the batch for another attempt, unless it was delivered or the destination has rejected any of its events.
func (p *parkedSupplier) Settle(charged replay.AttemptResult) {
	if len(p.batch.Deliveries) == 0 && charged.OK {
		return
	}
	p.lastAttempt, p.nextAttempt = p.nextAttempt, time.Time{}

	p.last = &emit.Result{OK: true}
	for _, res := range charged.Runs(p.members) {
		if !res.OK {
			p.last = &res
			break
		}
	}
	if p.last.OK || p.last.Class.BlamesEvents() {
		p.batch.Deliveries = nil
	}
}

// count gives each event of the batch its result.
func (p *parkedSupplier) count() {
	m, ref := p.deps.Machine, p.job.EmitterRef
	refused := p.last != nil && !p.last.OK

	var failed []emit.Delivery
	for _, member := range p.members {
		_, givenUp := m.DeadLetterOf(ref, member.Seq)
		pending := !m.Resolved(ref, member.Seq)

		switch {
		case refused && (pending || givenUp):
			failed = append(failed, member)
		case pending && p.cfg.Emitter.Kind == spec.KindQueue: // The queue offers it again.
			p.results.Delivered++
		case pending, givenUp, m.Discarded(ref, member.Seq, "", ""):
			p.results.Skipped++
		default:
			p.results.Delivered++
		}
	}

	if len(failed) > 0 {
		p.fail(failed, *p.last)
	}
}
