package factory

import (
	"context"
	"errors"
	"fmt"
	"slices"

	weighted "golang.org/x/sync/semaphore"

	"penstock/emit"
	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// maxGrowthInFlight limits the bytes that a transform adds to all running attempts of one sink. The size of the originals
// counts against emit.Deps.Budget.
const maxGrowthInFlight = 64 << 20

// transformingSink gives its sink a transformed copy of each batch.
//
// It never leaves an event out. The receiver would remember the batch's id, and drop a later attempt that has the event.
// Only a committed verdict takes an event out of its batch (docs/internals/design/delivery.md#transforms).
type transformingSink struct {
	sink.Sink
	transformer    *emit.Transformer
	buildsRequests bool

	// Only the attempt that holds building may wait for growth. Every other attempt that holds growth is already being
	// sent, so this cannot deadlock.
	building *weighted.Weighted
	growth   *weighted.Weighted // in bytes
}

// withTransform returns s itself for a queue, whose sink appends a copy of the original that is transformed at its receive.
func withTransform(s sink.Sink, e *spec.Emitter, deps Deps) sink.Sink {
	transformer := emit.NewTransformer(e, deps.Expressions())
	if transformer == nil || e.Kind == spec.KindQueue {
		return s
	}

	return &transformingSink{
		Sink:           s,
		transformer:    transformer,
		buildsRequests: e.Transformation().BuildsRequest(),
		building:       weighted.NewWeighted(1),
		growth:         weighted.NewWeighted(maxGrowthInFlight),
	}
}

// JoinsBatches implements sink.Joiner.
func (s *transformingSink) JoinsBatches() bool {
	joiner, ok := s.Sink.(sink.Joiner)
	return ok && joiner.JoinsBatches()
}

// Deliver sends all of the batch or nothing.
func (s *transformingSink) Deliver(ctx context.Context, b *sink.Batch) sink.Result {
	transformed, growth, err := s.build(ctx, b)
	defer s.growth.Release(growth)

	switch {
	case ctx.Err() != nil:
		return sink.Result{Unsent: true, Class: delivery.ClassTransient, Reason: delivery.NothingSent + "cut off"}
	case errors.Is(err, errTransform):
		return sink.Result{
			Unsent: true,
			Class:  delivery.ClassPermanent,
			Cause:  delivery.CauseTransform,
			Reason: delivery.NothingSent + err.Error(),
		}
	case err != nil:
		return sink.Result{
			Unsent: true,
			Class:  delivery.ClassPermanent,
			Cause:  delivery.CauseRequest,
			Reason: delivery.NothingSent + err.Error(),
		}
	}
	return s.Sink.Deliver(ctx, transformed)
}

var errTransform = errors.New("the transform failed")

// build returns the transformed copy of b, and the number of bytes that it has acquired from s.growth. The caller must
// release those, even after an error.
func (s *transformingSink) build(ctx context.Context, b *sink.Batch) (_ *sink.Batch, growth int64, _ error) {
	if err := s.building.Acquire(ctx, 1); err != nil {
		return nil, 0, err
	}
	defer s.building.Release(1)

	transformed := *b
	transformed.Deliveries = slices.Clone(b.Deliveries)
	for i := range transformed.Deliveries {
		d := &transformed.Deliveries[i]
		out, err := s.transformer.Apply(ctx, d.Event)
		if err != nil {
			return nil, growth, fmt.Errorf("%s%w: %w", b.Blame(d), errTransform, err)
		}

		added := int64(max(0, out.Size()-len(d.Event.Data)))
		if growth+added > maxGrowthInFlight {
			return nil, growth, fmt.Errorf("the transform adds more than %v to the batch; make its results smaller, and lower batch.events", spec.Size(maxGrowthInFlight))
		}
		if err := s.growth.Acquire(ctx, added); err != nil {
			return nil, growth, err
		}
		growth += added

		d.Event = out.Event
		if s.buildsRequests {
			transformed.Requests = append(transformed.Requests, sink.Request{Path: out.Path, Headers: out.Headers})
		}
	}
	return &transformed, growth, nil
}
