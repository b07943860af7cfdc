package export

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"penstock/internal/loop"
)

// recoveryDelay is how long no span must have been lost before the log reports a recovery. That way, a collector that is
// slightly too slow causes one log line instead of two for each request.
const recoveryDelay = time.Minute

var errQueueFull = errors.New("spans arrive faster than the collector takes them: sample fewer, or raise OTEL_BSP_MAX_QUEUE_SIZE")

type counters struct{ exported, failed, dropped prometheus.Counter }

func newCounters(reg prometheus.Registerer) counters {
	spans := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "penstock_trace_spans_total",
		Help: "Sampled spans by outcome: exported, failed (the collector did not confirm them), dropped (the queue was full).",
	}, []string{"outcome"})
	reg.MustRegister(spans)
	return counters{spans.WithLabelValues("exported"), spans.WithLabelValues("failed"), spans.WithLabelValues("dropped")}
}

// queue wraps the library's batch processor, and drops and counts spans before that fills up. The library would drop them
// too, but silently.
type queue struct {
	sdk.SpanProcessor
	size   int64
	sender *sender
}

func newQueue(exporter sdk.SpanExporter, size int, spans counters, log *slog.Logger) *queue {
	s := &sender{SpanExporter: exporter, spans: spans, failures: loop.Failures{Log: log, Action: "export spans"}}
	s.life, s.abandon = context.WithCancel(context.Background())
	return &queue{sdk.NewBatchSpanProcessor(s, sdk.WithMaxQueueSize(size)), int64(size), s}
}

// OnEnd queues a finished span for export. It never blocks, and drops the span if the queue is full.
func (q *queue) OnEnd(span sdk.ReadOnlySpan) {
	if s := q.sender; s.waiting.Add(1) > q.size {
		s.waiting.Add(-1)
		s.overflowed.Store(true)
		s.spans.dropped.Inc()
		return
	}
	q.SpanProcessor.OnEnd(span)
}

// sender counts and reports the results of an exporter. The processor makes one export at a time.
type sender struct {
	sdk.SpanExporter
	spans      counters
	waiting    atomic.Int64 // spans that the processor has, and whose export has not begun
	overflowed atomic.Bool  // since the last export
	life       context.Context
	abandon    context.CancelFunc // ends life, and so all exports

	failures loop.Failures
	lastLoss time.Time
}

// ExportSpans sends spans to the collector, counts the outcome, and logs when losses begin and end. It always returns nil,
// because the library would hand an error to its global handler instead of this node's logger.
func (s *sender) ExportSpans(ctx context.Context, spans []sdk.ReadOnlySpan) error {
	s.waiting.Add(-int64(len(spans)))

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()

	if err := s.SpanExporter.ExportSpans(ctx, spans); err != nil {
		s.spans.failed.Add(float64(len(spans)))

		// Truncate the error, because it may quote a long response.
		s.noteLoss(fmt.Errorf("%.300s", err))
		return nil
	}

	s.spans.exported.Add(float64(len(spans)))
	if s.overflowed.Swap(false) {
		s.noteLoss(errQueueFull)
	} else if time.Since(s.lastLoss) >= recoveryDelay {
		s.failures.Note(s.life, nil)
	}
	return nil
}

func (s *sender) noteLoss(err error) {
	s.lastLoss = time.Now()
	s.failures.Note(s.life, err)
}
