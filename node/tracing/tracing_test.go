package tracing

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"penstock/cluster"
	"penstock/emit/sink"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/tracing/export"
)

// parent returns the context of producer n, whose trace and span both have the id n.
func parent(n int, flags string) string { return fmt.Sprintf("00-%032x-%016x-%s", n, n, flags) }

// recording returns a tracer that follows its parents, and lets root decide without one.
func recording(root sdk.Sampler) (*Tracer, *tracetest.SpanRecorder) {
	spans := tracetest.NewSpanRecorder()
	return New(sdk.NewTracerProvider(sdk.WithSpanProcessor(spans), sdk.WithSampler(export.FollowLinks(sdk.ParentBased(root))))), spans
}

// eventsOf returns one event for each parent. "" is an event without a context.
func eventsOf(parents ...string) (events []event.Event) {
	for _, p := range parents {
		events = append(events, event.Event{ID: "e1", Type: "hidden", Subject: "hidden", Data: []byte("hidden")})
		event.AddTrace(events[len(events)-1:], event.Trace{Parent: p, State: "a=1"})
	}
	return events
}

func batchOf(parents ...string) *sink.Batch {
	b := &sink.Batch{ID: "b1"}
	for _, e := range eventsOf(parents...) {
		b.Deliveries = append(b.Deliveries, sink.Delivery{Event: e})
	}
	return b
}

// destination notes the context of its last attempt.
type destination struct {
	sink.Sink
	response sink.Result
	saw      event.Trace
}

func (d *destination) Deliver(_ context.Context, b *sink.Batch) sink.Result {
	d.saw = b.Trace()
	return d.response
}

func attributesOf(span sdk.ReadOnlySpan) map[string]any {
	out := map[string]any{}
	for _, a := range span.Attributes() {
		out[string(a.Key)] = a.Value.AsInterface()
	}
	return out
}

func textOf(c trace.SpanContext) string {
	return fmt.Sprintf("00-%s-%s-%s", c.TraceID(), c.SpanID(), c.TraceFlags())
}

func linked(span sdk.ReadOnlySpan) (parents []string) {
	for _, l := range span.Links() {
		parents = append(parents, textOf(l.SpanContext))
	}
	return parents
}

func TestIngestAndCommitContinueTheProducersTrace(t *testing.T) {
	tracer, spans := recording(sdk.NeverSample())
	events := eventsOf(parent(1, "01"), parent(1, "01"))
	span := tracer.Ingest("orders", events)
	span.Commit()
	span.End(command.RequestResult{Index: 7, Accepted: 1, Duplicates: 1}, nil)

	commit, ingest := spans.Ended()[0], spans.Ended()[1]
	require.Equal(t, "commit orders", commit.Name())
	require.Equal(t, "ingest orders", ingest.Name())
	require.Equal(t, ingest.SpanContext(), commit.Parent())
	require.Equal(t, parent(1, "01"), textOf(ingest.Parent()))
	require.Equal(t, parent(1, "01"), events[0].Trace().Parent)
	require.Equal(t, map[string]any{
		"messaging.system": "penstock", "messaging.destination.name": "orders", "messaging.operation.name": "ingest",
		"messaging.operation.type": "process", "messaging.batch.message_count": int64(2),
		"penstock.index": int64(7), "penstock.accepted": int64(1), "penstock.duplicates": int64(1), "penstock.poisoned": int64(0),
	}, attributesOf(ingest))
}

func TestAnEventWithoutAContextGetsOneOnlyIfItIsSampled(t *testing.T) {
	tracer, spans := recording(sdk.AlwaysSample())
	events := eventsOf("")
	span := tracer.Ingest("orders", events)
	span.End(command.RequestResult{}, nil)
	require.Equal(t, textOf(spans.Ended()[0].SpanContext()), events[0].Trace().Parent)

	tracer, spans = recording(sdk.NeverSample())
	events = eventsOf("")
	span = tracer.Ingest("orders", events)
	span.Commit()
	span.End(command.RequestResult{}, nil)
	require.Empty(t, events[0].Extensions)
	require.Empty(t, spans.Started())
}

func TestAFailedIngestSaysWhetherItMayBeCommittedAndQuotesNothing(t *testing.T) {
	for want, err := range map[string]error{
		"rejected":        errors.New("hidden"),
		"unknown-outcome": fmt.Errorf("hidden: %w", &cluster.ProposeError{Outcome: cluster.Unknown}),
		"not-committed":   fmt.Errorf("hidden: %w", &cluster.ProposeError{Outcome: cluster.NotCommitted}),
	} {
		tracer, spans := recording(sdk.AlwaysSample())
		span := tracer.Ingest("orders", eventsOf(""))
		span.End(command.RequestResult{}, err)
		require.Equal(t, sdk.Status{Code: codes.Error, Description: want}, spans.Ended()[0].Status())
		require.NotContains(t, fmt.Sprint(attributesOf(spans.Ended()[0]), spans.Ended()[0].Events()), "hidden")
	}
}

func TestAnAttemptIsTheParentThatItsDestinationSees(t *testing.T) {
	tracer, spans := recording(sdk.NeverSample())
	to := &destination{response: sink.Result{Status: 503, Class: delivery.ClassTransient, Reason: "hidden"}}
	b := batchOf(parent(1, "01"))
	b.Prior.Attempts = 2
	require.Equal(t, to.response, tracer.Sink(to, "orders", "billing").Deliver(t.Context(), b))

	span := spans.Ended()[0]
	require.Equal(t, "deliver orders", span.Name())
	require.Equal(t, parent(1, "01"), textOf(span.Parent()))
	require.Equal(t, event.Trace{Parent: textOf(span.SpanContext()), State: "a=1"}, to.saw)
	require.Zero(t, b.Span, "a later attempt must not inherit the span")
	require.Equal(t, sdk.Status{Code: codes.Error, Description: "transient"}, span.Status())
	require.Equal(t, map[string]any{
		"messaging.system": "penstock", "messaging.destination.name": "orders", "messaging.operation.name": "deliver",
		"messaging.operation.type": "send", "messaging.destination.subscription.name": "billing", "messaging.message.id": "e1",
		"penstock.batch.id": "b1", "penstock.position": "0.0", "penstock.attempt": int64(3),
		"http.response.status_code": int64(503), "error.type": "transient",
	}, attributesOf(span))
}

func TestBatchesAndReplaysLinkToTheirSampledEvents(t *testing.T) {
	replay, job := batchOf(parent(1, "01")), batchOf(parent(1, "01"))
	replay.Replay, job.Job = true, "j1"
	var many []string
	for n := range 1000 {
		many = append(many, parent(n+1, "01"))
	}

	for _, c := range []struct {
		name  string
		batch *sink.Batch
		links []string
	}{
		{"deliver orders", batchOf("", parent(1, "01"), parent(2, "00"), "junk", parent(3, "01"), parent(1, "01")), []string{parent(1, "01"), parent(3, "01")}},
		{"deliver orders", batchOf(many...), many[:maxLinks]},
		{"replay orders", replay, many[:1]},
		{"replay orders", job, many[:1]},
	} {
		tracer, spans := recording(sdk.NeverSample())
		to := new(destination)
		tracer.Sink(to, "orders", "billing").Deliver(t.Context(), c.batch)

		span := spans.Ended()[0]
		require.Equal(t, c.name, span.Name())
		require.False(t, span.Parent().IsValid())
		require.Equal(t, c.links, linked(span))
		require.Equal(t, textOf(span.SpanContext()), to.saw.Parent)
	}
}

func TestAnUnsampledEventGetsNoSpanAndKeepsItsContext(t *testing.T) {
	tracer, spans := recording(sdk.AlwaysSample())
	to := new(destination)
	for _, b := range []*sink.Batch{batchOf(""), batchOf(parent(1, "00"), parent(2, "00")), batchOf(parent(1, "00"))} {
		tracer.Sink(to, "orders", "billing").Deliver(t.Context(), b)
	}
	require.Empty(t, spans.Started())
	require.Equal(t, parent(1, "00"), to.saw.Parent)
}

func TestAProducerCannotOverruleASamplerThatIgnoresParents(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	tracer := New(sdk.NewTracerProvider(sdk.WithSpanProcessor(spans), sdk.WithSampler(export.FollowLinks(sdk.NeverSample()))))
	tracer.Ingest("orders", eventsOf(parent(1, "01")))
	tracer.Sink(new(destination), "orders", "billing").Deliver(t.Context(), batchOf(parent(1, "01"), parent(2, "01")))
	require.Empty(t, spans.Started())
}

type joiner struct{ destination }

func (*joiner) JoinsBatches() bool { return true }

func TestATracedSinkJoinsBatchesOnlyIfItsSinkDoes(t *testing.T) {
	tracer, _ := recording(sdk.NeverSample())
	require.True(t, tracer.Sink(new(joiner), "", "").(sink.Joiner).JoinsBatches())
	require.False(t, tracer.Sink(new(destination), "", "").(sink.Joiner).JoinsBatches())
}

func TestOffAllocatesNothingAndUnsampledNearlyNothing(t *testing.T) {
	allocations := func(tracer *Tracer, parents ...string) float64 {
		header, events, b := http.Header{}, eventsOf(parents...), batchOf(parents...)
		to := tracer.Sink(new(destination), "orders", "billing")
		return testing.AllocsPerRun(100, func() {
			event.AddTrace(events, event.TraceOfHeader(header))
			span := tracer.Ingest("orders", events)
			span.Commit()
			span.End(command.RequestResult{}, nil)
			to.Deliver(context.Background(), b)
		})
	}

	require.Zero(t, allocations(nil, make([]string, 100)...))
	require.Zero(t, allocations(nil, parent(1, "01")))

	tracer, _ := recording(sdk.NeverSample())
	unsampled := allocations(tracer, make([]string, 100)...)
	t.Log("an unsampled request:", unsampled, "and with a context:", allocations(tracer, parent(1, "00")))
	require.LessOrEqual(t, unsampled, 8.0, "for the whole request, and not for each event")
}
