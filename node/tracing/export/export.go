// Package export sends a node's spans to a collector, as the OTEL_* variables of the process say
// (docs/operate/traces.md). It is the only package that uses OpenTelemetry's SDK.
//
// A slow or failing collector can only cause spans to be lost. Spans wait in a bounded queue, no caller ever waits for
// space in it, and Close gives up after a second. A mistake in the variables turns the export off, but does not stop the
// node.
package export

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

// closeTimeout bounds the wait for the last spans.
const closeTimeout = time.Second

// Config describes the node whose spans are exported.
type Config struct {
	// Allowed lets the variables turn the export on.
	Allowed                  bool
	Cluster, NodeID, Version string
	Metrics                  prometheus.Registerer
	Logger                   *slog.Logger
}

// Export sends one node's spans to its collector. The zero value is off.
type Export struct {
	provider *sdk.TracerProvider
	queue    *queue
}

// Open registers the metric, and starts the export if the variables ask for it. It does not wait for the collector.
func Open(cfg Config) Export {
	spans := newCounters(cfg.Metrics)
	if !cfg.Allowed || !wanted() {
		return Export{}
	}

	e, err := open(cfg, spans)
	if err != nil {
		cfg.Logger.Warn("tracing stays off", "error", err)
	}
	return e
}

func open(cfg Config, spans counters) (Export, error) {
	s, err := readSettings()
	if err != nil {
		return Export{}, err
	}

	// Later options win, so the variables can replace these attributes.
	service, err := resource.New(context.Background(), resource.WithTelemetrySDK(), resource.WithAttributes(
		attribute.String("service.name", "penstock"), attribute.String("service.version", cfg.Version),
		attribute.String("service.instance.id", cfg.NodeID), attribute.String("penstock.cluster", cfg.Cluster),
	), resource.WithFromEnv())
	if err != nil {
		return Export{}, fmt.Errorf("read OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}

	exporter, err := newExporter(s.protocol)
	if err != nil {
		return Export{}, fmt.Errorf("create the exporter: %w", err)
	}

	cfg.Logger.Info("tracing is on", "protocol", s.protocol, "sampler", s.sampler.Description())
	return start(newQueue(exporter, s.queueSize, spans, cfg.Logger), s.sampler, service), nil
}

// newExporter returns an OTLP exporter for the protocol. The library reads the endpoint, encoding, headers, certificates
// and timeout from their environment variables.
func newExporter(protocol string) (sdk.SpanExporter, error) {
	if protocol == protocolGRPC {
		return otlptracegrpc.New(context.Background())
	}
	return otlptracehttp.New(context.Background())
}

func start(q *queue, sampler sdk.Sampler, service *resource.Resource) Export {
	provider := sdk.NewTracerProvider(sdk.WithSpanProcessor(q), sdk.WithSampler(FollowLinks(sampler)), sdk.WithResource(service))
	return Export{provider, q}
}

// Provider returns the source of spans, or nil if the export is off.
func (e Export) Provider() trace.TracerProvider {
	if e.provider == nil {
		return nil
	}
	return e.provider
}

// Close sends the waiting spans for up to a second, and drops the rest.
func (e Export) Close() {
	if e.provider == nil {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if err := e.provider.Shutdown(ctx); err != nil {
		e.queue.sender.failures.Log.Warn("the last spans were not exported", "error", err)
	}
	e.queue.sender.abandon()
}
