package owner

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
)

// An event for which an expression fails either becomes poison and leaves its batch, or stays in it and parks it (fsm.Parking).
// A batch must never gain a member between two attempts, so a batch of several events loses one only through a commit: a failed
// verdict that can't be taken back (markFailed), or the outcome filtered (filterOut). A batch of one event has no other members to
// protect, so the owner checks it when it reads it (markDue and markUntransformable).

// holdsKey reports whether d stays pending if it can't be sent. An invalid event never enters the order.
func (s *source) holdsKey(b *emit.Batch, d *emit.Delivery) bool {
	return !d.Poison && s.parking.Holds(fsm.Batch{First: b.First, Last: b.Last}, d.Seq, d.OrderKey)
}

// markFailed judges the deliveries again whose verdict was a failure, because the log doesn't have the reason, and the spec may
// have been corrected since. It returns those that hold their key, and that the filter now doesn't select.
//
// It asks the spec that the Run was started with, not the latest one, so that a reload finds the same members as the first read.
func (s *source) markFailed(ctx context.Context, b *emit.Batch, failed []uint64) (unselected []emit.Delivery, _ error) {
	// A worker has received the event, so a corrected filter has selected it. Taking it out now could free its key during the lease.
	if len(failed) == 0 || b.Prior.Class == delivery.ClassLease {
		return nil, nil
	}

	gate := cmp.Or(s.gate.Swap(nil), s.filters.Gate(s.machine, s.ref))
	defer s.gate.Store(gate)

	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		if _, found := slices.BinarySearch(failed, d.Seq); !found {
			continue
		}

		result, err := gate.Again(ctx, &s.emitter, d.Event, d.Position, d.Accepted)
		if err != nil {
			return nil, err
		}

		switch {
		case result.Verdict == expr.Failed:
			s.failExpression(b, d, result.PoisonReason())
		case !s.holdsKey(b, d):
			markExpressionFailed(d, delivery.ReasonChangedSince)
		case result.Verdict == expr.NoMatch:
			d.Foreign = true
			d.Reason = reasonUnselected
			unselected = append(unselected, *d)
		}
	}
	return unselected, nil
}

const reasonUnselected = "the corrected filter does not select it"

// failExpression parks the batch of d, or else turns d into poison.
func (s *source) failExpression(b *emit.Batch, d *emit.Delivery, reason string) {
	if s.holdsKey(b, d) {
		b.Prior.Obstacle.Add(delivery.CauseTransform, b.Blame(d)+reason)
		return
	}
	markExpressionFailed(d, reason)
}

// filterOut commits that the unselected deliveries are filtered, and only then takes them out of b. If the rest were sent first,
// a crash and another change of the filter could bring them back under an id that the receiver already knows.
func (s *source) filterOut(ctx context.Context, b *emit.Batch, unselected []emit.Delivery) error {
	// If nothing is left to send, the Run commits the outcome together with others, which is faster.
	if len(unselected) == 0 || len(unselected) == len(b.Deliveries) {
		return nil
	}

	var outcomes []emit.Outcome
	for _, part := range emit.ContiguousRanges(unselected) {
		outcomes = append(outcomes, emit.Outcome{First: part.First, Last: part.Last, Kind: delivery.Filtered, At: s.now()})
	}
	if err := s.proposer.Propose(ctx, outcomes); err != nil {
		return fmt.Errorf("commit the verdicts of the corrected filter: %w", err)
	}

	b.Deliveries = slices.DeleteFunc(b.Deliveries, func(d emit.Delivery) bool {
		isUnselected := len(unselected) > 0 && unselected[0].Seq == d.Seq
		if isUnselected {
			unselected = unselected[1:]
		}
		return isUnselected
	})
	return nil
}

// markUntransformable applies failExpression to a batch of one event if it is due and the transform fails for it.
func (s *source) markUntransformable(ctx context.Context, b *emit.Batch) error {
	if s.transformer == nil || b.First != b.Last {
		return nil
	}

	d := &b.Deliveries[0]
	if d.Poison || d.Foreign || b.Prior.Obstacle.Exists() {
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
		b.Prior.Obstacle.Add(delivery.CauseTransform, delivery.TransformFailed+err.Error())
	case err != nil:
		s.failExpression(b, d, delivery.TransformFailed+err.Error())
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
