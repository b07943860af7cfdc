package tracing

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm/command"
)

// Ingest is the span of events on their way into the log. The zero value records nothing. Its methods must not run at
// the same time.
type Ingest struct {
	tracer       *Tracer
	channel      string
	span, commit trace.Span
}

// Ingest begins the span for the events of one request, or of one batch of a source. Its parent is the context that all
// events share. If the span is sampled, the events without a context get that of the span. So the sampler decides
// once for an event, and its attempts follow that decision on any node.
func (t *Tracer) Ingest(channel string, events []event.Event) Ingest {
	if t == nil || len(events) == 0 {
		return Ingest{}
	}

	n := len(events)
	at := func(i int) *event.Event { return &events[i] }
	span := t.start(ingesting, channel, event.SharedTrace(n, at), linksOf(n, at), n)
	if span == nil {
		return Ingest{}
	}

	event.AddTrace(events, traceOf(span))
	return Ingest{tracer: t, channel: channel, span: span}
}

// Commit begins the span of the wait for a majority. Call it at most once.
func (in *Ingest) Commit() {
	if in.span != nil && in.commit == nil { // a request with conflicts is proposed again
		_, in.commit = in.tracer.otel.Start(trace.ContextWithSpan(context.Background(), in.span), "commit "+in.channel)
	}
}

// End ends both spans. result is zero if the caller does not know it.
func (in *Ingest) End(result command.RequestResult, err error) {
	if in.span == nil {
		return
	}

	if result.Index != 0 {
		in.span.SetAttributes(
			attribute.Int64("penstock.index", int64(result.Index)), attribute.Int("penstock.accepted", int(result.Accepted)),
			attribute.Int("penstock.duplicates", int(result.Duplicates)), attribute.Int("penstock.poisoned", int(result.Poisoned)),
		)
	}

	if in.commit != nil {
		end(in.commit, failureOfIngest(err))
	}
	end(in.span, failureOfIngest(err))
}

func failureOfIngest(err error) string {
	proposal, proposed := errors.AsType[*cluster.ProposeError](err)
	switch {
	case err == nil:
		return ""
	case proposed && proposal.Outcome == cluster.Unknown:
		return "unknown-outcome"
	case proposed:
		return "not-committed"
	case errors.Is(err, context.Canceled): // a source stops, perhaps after a try without a response
		return "cut-off"
	}
	return "rejected"
}
