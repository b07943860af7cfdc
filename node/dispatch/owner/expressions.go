package owner

import (
	"cmp"
	"context"
	"slices"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// An event for which an expression fails becomes poison, and leaves its batch. A batch must have the same members at every
// attempt, so a batch of several events loses one only through a committed verdict (markFailed). A batch of one event has no
// other members to protect, so the owner checks it when it reads it (markDue and markUntransformable).

// markFailed turns the deliveries whose verdict was a failure into poison, with the reason.
func (s *source) markFailed(ctx context.Context, deliveries []emit.Delivery, failed []uint64) error {
	if len(failed) == 0 {
		return nil
	}

	gate := cmp.Or(s.gate.Swap(nil), s.filters.Gate(s.machine, s.ref))
	defer s.gate.Store(gate)

	for i := range deliveries {
		d := &deliveries[i]
		if _, found := slices.BinarySearch(failed, d.Seq); !found {
			continue
		}

		reason, err := gate.Reason(ctx, d.Event, d.Accepted)
		if err != nil {
			return err
		}
		markExpressionFailed(d, reason)
	}
	return nil
}

// markUntransformable turns a batch of one event into poison if it is due and the transform fails for it.
func (s *source) markUntransformable(ctx context.Context, b *emit.Batch) error {
	if s.transformer == nil || b.First != b.Last {
		return nil
	}

	d := &b.Deliveries[0]
	if d.Poison || d.Foreign {
		return nil
	}

	// A waiting event is read again when it is due, and the transform may be fixed by then. As poison, it could no longer
	// be cancelled.
	if b.Cancellable && !b.Prior.Tried() {
		return nil
	}

	// A pushed event with a recorded attempt keeps its history, and fails in its next attempt instead. A queue makes no
	// attempts that could fail, so it has to be told.
	isQueue := s.emitter.Queue != nil
	if b.Prior.Tried() && !isQueue {
		return nil
	}

	out, err := s.transformer.Apply(ctx, d.Event)
	if ctx.Err() != nil {
		return ctx.Err()
	}

	switch {
	case err != nil && b.Prior.Tried() && s.order != spec.OrderNone:
		// Poison would free the key while a worker holds the event, or while it is parked (P12).
		b.Prior.TransformFailure = delivery.TransformFailed + err.Error()
	case err != nil:
		markExpressionFailed(d, delivery.TransformFailed+err.Error())
	case isQueue:
		d.Growth = max(0, len(out.Event.Data)-len(d.Event.Data))
	}
	return nil
}

// markDue sets the due time of each delivery. If deliver_at fails, the whole batch becomes poison. For a batch of several
// events, that happens only if their verdicts were for another spec.
func (s *source) markDue(ctx context.Context, b *emit.Batch) error {
	if s.timetable == nil {
		return nil
	}

	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		if d.Poison || d.Foreign {
			continue
		}

		due, err := s.timetable.Due(ctx, d, d.Accepted)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		// After an attempt, the due time no longer matters.
		if err != nil && !b.Prior.Tried() {
			poisonAll(b.Deliveries, delivery.TransformFailed+err.Error())
		}
		d.Due = due
	}
	return nil
}

func poisonAll(deliveries []emit.Delivery, reason string) {
	for i := range deliveries {
		if d := &deliveries[i]; !d.Poison && !d.Foreign {
			markExpressionFailed(d, reason)
		}
	}
}

func markExpressionFailed(d *emit.Delivery, reason string) {
	d.Poison = true
	d.ExpressionFailed = true
	d.Reason = reason
}
