package tracing

import (
	"context"
	"fmt"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"penstock/emit/sink"
	"penstock/event"
)

// Sink returns a sink that makes a span for each attempt at s. A nil Tracer returns s itself.
func (t *Tracer) Sink(s sink.Sink, channel, emitter string) sink.Sink {
	if t == nil {
		return s
	}
	return &tracedSink{s, t, channel, emitter}
}

type tracedSink struct {
	sink.Sink
	tracer           *Tracer
	channel, emitter string
}

// JoinsBatches implements sink.Joiner.
func (s *tracedSink) JoinsBatches() bool {
	joiner, ok := s.Sink.(sink.Joiner)
	return ok && joiner.JoinsBatches()
}

// Deliver passes the target's call on, and makes the attempt's span the parent that the destination sees.
func (s *tracedSink) Deliver(ctx context.Context, b *sink.Batch) (res sink.Result) {
	if span := s.start(b); span != nil {
		s.describe(span, b)

		// Copy the batch before changing it, because a replay sends the original again.
		b = new(*b)
		b.Span = traceOf(span)
		defer func() { endAttempt(ctx, span, res) }()
	}
	return s.Sink.Deliver(ctx, b)
}

// start continues the traces of the events, and never begins one for events without a context.
func (s *tracedSink) start(b *sink.Batch) trace.Span {
	n := len(b.Deliveries)
	op := delivering
	parent := b.Trace()
	links := linksOf(n, b.Event)

	// A replay starts a new trace, because days later nobody would look for it in the old one.
	if isReplay(b) {
		op, parent = replaying, event.Trace{}
	}

	if parent.Parent == "" && len(links) == 0 {
		return nil
	}
	return s.tracer.start(op, s.channel, parent, links, n)
}

func isReplay(b *sink.Batch) bool { return b.Replay || b.Job != "" }

func (s *tracedSink) describe(span trace.Span, b *sink.Batch) {
	first := &b.Deliveries[0]
	span.SetAttributes(
		attribute.String("messaging.destination.subscription.name", s.emitter),
		attribute.String("penstock.batch.id", b.ID), attribute.String("penstock.position", first.Position.String()),
	)

	if len(b.Deliveries) == 1 {
		span.SetAttributes(attribute.String("messaging.message.id", fmt.Sprintf("%.256s", first.Event.ID)))
	}
	if b.Job != "" {
		span.SetAttributes(attribute.String("penstock.job.id", b.Job))
	}
	if !isReplay(b) && !b.Joined {
		span.SetAttributes(attribute.Int("penstock.attempt", int(b.Prior.Attempts)+1))
	}
}

func endAttempt(ctx context.Context, span trace.Span, res sink.Result) {
	if res.Status != 0 {
		span.SetAttributes(attribute.Int("http.response.status_code", res.Status))
	}
	end(span, failureOfAttempt(ctx, res))
}

func failureOfAttempt(ctx context.Context, res sink.Result) string {
	switch {
	case res.OK:
		return ""
	case res.NotMade:
		return "not-made"
	case ctx.Err() != nil:
		return "cut-off"
	}
	return res.Class.String()
}
