package tracing

import (
	"fmt"

	"go.opentelemetry.io/otel/attribute"

	"penstock/emit"
	"penstock/event"
)

// Receive makes the span of one receive from a queue, and returns the context for the worker. The span ends at once,
// because another node may get the acknowledgement.
func (t *Tracer) Receive(channel, emitter string, r emit.Received) event.Trace {
	parent := r.Event.Trace()
	if t == nil || parent.Parent == "" {
		return parent
	}

	span := t.start(delivering, channel, parent, nil, 1)
	if span == nil {
		return parent
	}
	defer span.End()

	span.SetAttributes(
		attribute.String("messaging.destination.subscription.name", emitter), attribute.String("messaging.message.id", fmt.Sprintf("%.256s", r.Event.ID)),
		attribute.String("penstock.position", r.Position.String()), attribute.Int("penstock.attempt", int(r.Attempt)),
	)
	return traceOf(span)
}
