package search

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/expr"
	"penstock/internal/limit/semaphore"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/storage/logread"
)

// The limits of one request for previews.
const (
	previewsPerEmitter = 3
	previewTime        = time.Second
	allPreviewsBytes   = 512 << 10
)

// PreviewQuery asks what transforms would build.
type PreviewQuery struct {
	ChannelIndex uint64 // 0 for a channel that does not exist yet
	Emitters     []PreviewEmitter
	// Event is transformed whatever the selections say. Without it and without a position, the events are the channel's latest.
	Event    *event.Event
	Position event.Position
}

// PreviewEmitter has the expressions of one emitter.
type PreviewEmitter struct {
	Name      string
	Selection spec.Selection
	Transform spec.Transform
}

// Preview runs transforms on the worker of the searches. The error is a FilterError, semaphore.ErrNoSlot, or an error of
// package logread. A transform that fails, or does not compile, is a result.
func (s *Service) Preview(ctx context.Context, q PreviewQuery) (apitype.Previews, error) {
	out := apitype.Previews{Previews: []apitype.Preview{}}
	sample, err := s.sampleFor(ctx, q)
	if err != nil {
		return out, err
	}

	began := time.Now()
	size := 0
	for _, e := range q.Emitters {
		if time.Since(began) >= previewTime || size >= allPreviewsBytes {
			out.Incomplete = true
			break
		}

		results, err := s.previewEmitter(ctx, q, e, sample)
		if errors.Is(err, semaphore.ErrNoSlot) {
			return out, err
		}
		if err != nil {
			return out, &FilterError{fmt.Errorf("%w (emitter %s)", err, e.Name)}
		}

		for _, r := range results {
			out.Previews = append(out.Previews, previewOf(e.Name, r))
			size += min(r.Output.Size(), 2*apitype.MaxPreviewBytes)
		}
	}
	return out, nil
}

func (s *Service) previewEmitter(ctx context.Context, q PreviewQuery, e PreviewEmitter, sample routing.Sample) ([]routing.Previewed, error) {
	if q.Event != nil || !q.Position.IsZero() {
		return s.workers.PreviewAll(ctx, e.Selection, e.Transform, sample)
	}
	return s.workers.Preview(ctx, e.Selection, e.Transform, sample, previewsPerEmitter)
}

func (s *Service) sampleFor(ctx context.Context, q PreviewQuery) (routing.Sample, error) {
	applied, _ := s.machine.Applied()
	switch {
	case q.Event != nil:
		return routing.SampleOf(*q.Event, event.Position{}, time.Now().UnixNano()), nil
	case q.ChannelIndex == 0:
		return nil, nil
	case q.Position.IsZero():
		return routing.ReadSample(ctx, s.reader, s.machine, q.ChannelIndex, applied, routing.FullSample), nil
	case q.Position.Index < q.ChannelIndex || q.Position.Index > applied:
		return nil, fmt.Errorf("%w at %s", logread.ErrNoEvent, q.Position)
	}

	it, err := s.reader.At(q.ChannelIndex, q.Position)
	if err != nil {
		return nil, err
	}
	e, err := it.Request.Event(it.I)
	return routing.SampleOf(e, q.Position, s.machine.Calendar().LimitFrom(it.Request.StampOf(it.I))), err
}

func previewOf(emitter string, r routing.Previewed) apitype.Preview {
	p := apitype.Preview{Emitter: emitter, Path: r.Output.Path, Headers: r.Output.Headers}
	if !r.Position.IsZero() {
		p.Position = new(apitype.Position(r.Position))
	}
	if r.Err != nil {
		p.Error = r.Err.Error()
	}

	switch r.Selected.Verdict {
	case expr.NoMatch:
		p.Filtered = true
	case expr.Failed:
		p.FilterError = r.Selected.Reason
	}

	p.DueAt = r.Output.DeliverAt.UTC()
	data := r.Output.Event.Data
	p.Cut = len(data) > apitype.MaxPreviewBytes
	p.Data = strings.ToValidUTF8(string(data[:min(len(data), apitype.MaxPreviewBytes)]), "\uFFFD")
	return p
}
