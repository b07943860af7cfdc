// Package tracing makes the spans of ingest, commit and each attempt (docs/operate/traces.md). Package export sends them.
//
// A trace passes through the log as two attributes of its events, so any node can continue it at any time. Package event
// keeps and checks these attributes, also when tracing is off.
//
// A span has only names from the spec, ids, numbers and this package's own words. It never has the text of an error.
package tracing

import (
	"context"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"penstock/event"
)

// maxLinks bounds the links of one span. It is also the default of the SDK.
const maxLinks = 128

// Tracer makes spans. A nil Tracer makes none, and allocates nothing. It is safe for concurrent use.
type Tracer struct{ otel trace.Tracer }

// New returns a Tracer, or nil if provider is nil. The provider's sampler must let a span without a parent follow its
// first link.
func New(provider trace.TracerProvider) *Tracer {
	if provider == nil {
		return nil
	}
	return &Tracer{provider.Tracer("penstock")}
}

// operation is a kind of span, in the terms of OpenTelemetry's conventions for messaging.
type operation struct {
	name, typ string // messaging.operation.name and messaging.operation.type
	kind      trace.SpanStartOption
}

var (
	ingesting  = operation{"ingest", "process", trace.WithSpanKind(trace.SpanKindConsumer)}
	delivering = operation{"deliver", "send", trace.WithSpanKind(trace.SpanKindClient)}
	replaying  = operation{"replay", "send", trace.WithSpanKind(trace.SpanKindClient)}
)

// start begins a span for an operation on a channel. It returns nil if the span is not sampled, which saves building its
// name and attributes.
func (t *Tracer) start(op operation, channel string, parent event.Trace, links []trace.Link, events int) trace.Span {
	options := []trace.SpanStartOption{op.kind}
	if len(links) > 0 {
		options = append(options, trace.WithLinks(links...))
	}

	_, span := t.otel.Start(contextOf(parent), op.name, options...)
	if !span.IsRecording() {
		return nil
	}

	span.SetName(op.name + " " + channel)
	span.SetAttributes(
		attribute.String("messaging.system", "penstock"), attribute.String("messaging.destination.name", channel),
		attribute.String("messaging.operation.name", op.name), attribute.String("messaging.operation.type", op.typ),
	)
	if events > 1 {
		span.SetAttributes(attribute.Int("messaging.batch.message_count", events))
	}
	return span
}

// end marks the span as failed unless failure is "".
func end(span trace.Span, failure string) {
	if failure != "" {
		span.SetAttributes(attribute.String("error.type", failure))
		span.SetStatus(codes.Error, failure)
	}
	span.End()
}

// linksOf returns links to the sampled contexts of n events, each once. Others would lead to spans that nobody has.
func linksOf(n int, at func(i int) *event.Event) (links []trace.Link) {
	var seen []string
	for i := 0; i < n && len(links) < maxLinks; i++ {
		if t := at(i).Trace(); t.Sampled() && !slices.Contains(seen, t.Parent) {
			seen = append(seen, t.Parent)
			links = append(links, trace.LinkFromContext(contextOf(event.Trace{Parent: t.Parent})))
		}
	}
	return links
}

// contextOf returns a context whose remote span is t.
func contextOf(t event.Trace) context.Context {
	if t.Parent == "" {
		return context.Background()
	}

	// Copy the state, or a queued span would keep all attributes of its event in memory.
	t.State = strings.Clone(t.State)
	return propagation.TraceContext{}.Extract(context.Background(), carrier(t))
}

// carrier lets the library read a context without a map.
type carrier event.Trace

func (c carrier) Get(key string) string {
	if key == event.ExtensionTraceParent {
		return c.Parent
	}
	return c.State
}

func (carrier) Set(string, string) {}
func (carrier) Keys() []string     { return nil }

// traceOf returns the context in which span is the parent.
func traceOf(span trace.Span) event.Trace {
	c := span.SpanContext()
	return event.Trace{
		Parent: "00-" + c.TraceID().String() + "-" + c.SpanID().String() + "-" + c.TraceFlags().String(),
		State:  c.TraceState().String(),
	}
}
