package factory

import (
	"context"
	"slices"

	"penstock/emit"
	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Postponer keeps a replay for later. A replay cannot wait for days, so it appends copies of the events that are addressed
// to the emitter, as it does for a queue (docs/internals/design/delivery.md#delayed-events).
type Postponer interface {
	// Order returns the order of the sender's channel, and Now the cluster's time in Unix nanoseconds.
	Order(Sender) spec.Order
	Now() int64
	// JobStarted returns the cluster's time at the start of the sender's unfinished job.
	JobStarted(Sender) (int64, bool)
	// Postpone commits the copies. due is the time of the first event that isn't due.
	Postpone(ctx context.Context, emitter string, sender Sender, b *sink.Batch, due int64) sink.Result
}

// postponingSink keeps every kind of replay from sending an event before it is due. A pending batch needs no check,
// because its Run has waited.
type postponingSink struct {
	sink.Sink
	emitter   string
	sender    Sender
	postponer Postponer

	// These are set only if the emitter delays.
	timetable *emit.Timetable
	order     spec.Order
}

// withPostponing wraps s in a postponingSink, unless the emitter is a queue or there is no Postponer. It also wraps an
// emitter without a delay, because copies from under an earlier spec may be pending.
func withPostponing(s sink.Sink, e *spec.Emitter, deps Deps) sink.Sink {
	if deps.Postponer == nil || e.Kind == spec.KindQueue {
		return s
	}

	wrapped := &postponingSink{Sink: s, emitter: e.Name, sender: deps.Sender, postponer: deps.Postponer}
	if e.Delays() {
		wrapped.order = deps.Postponer.Order(deps.Sender)
		wrapped.timetable = emit.NewTimetable(e, wrapped.order, deps.Expressions())
	}
	return wrapped
}

// JoinsBatches implements sink.Joiner.
func (s *postponingSink) JoinsBatches() bool {
	joiner, ok := s.Sink.(sink.Joiner)
	return ok && joiner.JoinsBatches()
}

// Deliver postpones the whole batch if any of its events is not due.
func (s *postponingSink) Deliver(ctx context.Context, b *sink.Batch) sink.Result {
	if isReplay := b.Replay || b.Job != ""; isReplay && s.timetable != nil {
		if res, kept := s.postponeIfNotDue(ctx, b); kept {
			return res
		}
	}
	return s.Sink.Deliver(ctx, asOriginals(b))
}

// postponeIfNotDue postpones the batch if any of its events is not due. It returns true with a result if the batch must not be sent
// now, and false if all its events are due.
func (s *postponingSink) postponeIfNotDue(ctx context.Context, b *sink.Batch) (sink.Result, bool) {
	now := s.postponer.Now()
	dueBy := now

	// On an ordered channel, a job decides what is due by its start time. Otherwise an event that became due during the job
	// would overtake the postponed copies before it.
	if b.Job != "" && s.order != spec.OrderNone {
		if started, ok := s.postponer.JobStarted(s.sender); ok {
			dueBy = started
		}
	}

	for i := range b.Deliveries {
		switch due, err := s.timetable.Due(ctx, &b.Deliveries[i], now); {
		case ctx.Err() != nil:
			return sink.Result{Unsent: true, Class: delivery.ClassTransient, Reason: delivery.NothingSent + "cut off"}, true
		case err != nil:
			return sink.Result{
				Unsent: true,
				Class:  delivery.ClassPermanent,
				Cause:  delivery.CauseRequest,
				Reason: delivery.NothingSent + err.Error(),
			}, true
		case due > dueBy:
			res := s.postponer.Postpone(ctx, s.emitter, s.sender, b, due)
			res.Unsent = true
			if res.Class == delivery.ClassPermanent {
				res.Cause = delivery.CausePreparation
			}
			return res, true
		}
	}
	return sink.Result{}, false
}

// asOriginals removes the marks of a copy, so that the destination gets the event as it was accepted.
func asOriginals(b *sink.Batch) *sink.Batch {
	plain := b
	for i := range b.Deliveries {
		if b.Deliveries[i].Event.Addressees() == "" {
			continue
		}

		if plain == b {
			plain = new(*b)
			plain.Deliveries = slices.Clone(b.Deliveries)
		}
		plain.Deliveries[i].Event.RemoveOwn()
	}
	return plain
}
