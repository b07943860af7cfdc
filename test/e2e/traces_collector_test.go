package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// collector is a process of tools/collector, which writes all spans into a file.
type collector struct{ http, grpc, file string }

func startCollector(t *testing.T) collector {
	const binary = "../../bin/collector"
	if _, err := os.Stat(binary); err != nil {
		t.Skip("no collector; make bin/collector builds it")
	}
	dir := t.TempDir()
	c := collector{launch.FreeAddr(t), launch.FreeAddr(t), filepath.Join(dir, "spans.json")}
	config, log := filepath.Join(dir, "collector.yaml"), filepath.Join(dir, "log")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, `
receivers: {otlp: {protocols: {http: {endpoint: %q}, grpc: {endpoint: %q}}}}
exporters: {file: {path: %q, flush_interval: 50ms}}
service: {pipelines: {traces: {receivers: [otlp], exporters: [file]}}}
`, c.http, c.grpc, c.file), 0o600))
	process, err := launch.Start(exec.Command(binary, config), log)
	require.NoError(t, err)
	t.Cleanup(func() {
		if process.Kill(); t.Failed() {
			t.Logf("--- log of the collector\n%s", testcluster.Tail(log, 4000))
		}
	})
	waitListening(t, c.http)
	waitListening(t, c.grpc)
	return c
}

type collectedAttributes []struct {
	Key   string
	Value struct{ StringValue, IntValue string }
}

func (all collectedAttributes) get(key string) string {
	for _, a := range all {
		if a.Key == key {
			return a.Value.StringValue + a.Value.IntValue
		}
	}
	return ""
}

type collectedSpan struct {
	TraceID, SpanID, ParentSpanID, Name string
	Attributes                          collectedAttributes
	node                                string
}

// paths describes each span of a trace with all its ancestors: "checkout > ingest orders on n1".
func (c collector) paths(trace string) (out []string) {
	text, _ := os.ReadFile(c.file)
	spans := map[string]collectedSpan{}
	for line := range strings.Lines(string(text)) {
		var request struct {
			ResourceSpans []struct {
				Resource   struct{ Attributes collectedAttributes }
				ScopeSpans []struct{ Spans []collectedSpan }
			}
		}
		_ = json.Unmarshal([]byte(line), &request) // the last line may be unfinished
		for _, r := range request.ResourceSpans {
			for _, s := range r.ScopeSpans[0].Spans {
				if s.node = r.Resource.Attributes.get("service.instance.id"); s.TraceID == trace {
					spans[s.SpanID] = s
				}
			}
		}
	}
	for _, s := range spans {
		path := s.String()
		for s.ParentSpanID != "" {
			s = spans[s.ParentSpanID]
			path = s.String() + " > " + path
		}
		out = append(out, path)
	}
	slices.Sort(out)
	return out
}

func (s collectedSpan) String() string {
	text := s.Name
	if s.node != "" {
		text += " on " + s.node
	}
	if status := s.Attributes.get("http.response.status_code"); status != "" {
		text += " got " + status
	}
	return text
}

// The producer and the receiver use nothing but OpenTelemetry's SDK. Each node exports over another protocol.
func TestOneTraceLeadsFromAProducerToAReceiverAcrossARetryAndAFailover(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	collector := startCollector(t)
	exporter, err := otlptracehttp.New(t.Context(), otlptracehttp.WithEndpointURL("http://"+collector.http+"/v1/traces"))
	require.NoError(t, err)
	tracer, w3c := sdk.NewTracerProvider(sdk.WithSyncer(exporter)).Tracer("shop"), propagation.TraceContext{}
	var fixed atomic.Bool
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, span := tracer.Start(w3c.Extract(r.Context(), propagation.HeaderCarrier(r.Header)), "receiver")
		defer span.End()
		if !fixed.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(receiver.Close)

	g := newGroup(t, options{})
	for i, p := range g.nodes {
		g.cluster.Env = []string{"OTEL_BSP_SCHEDULE_DELAY=20", "OTEL_EXPORTER_OTLP_ENDPOINT=http://" + collector.http}
		switch i {
		case 0:
			g.cluster.Env = append(g.cluster.Env, "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://"+collector.grpc, "OTEL_EXPORTER_OTLP_PROTOCOL=grpc")
		case 1:
			g.cluster.Env = append(g.cluster.Env, "OTEL_EXPORTER_OTLP_PROTOCOL=http/json")
		}
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	c := g.client()
	wait.For(t, "the channel", func() error {
		_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", "",
			webhookEmitter("billing", receiver.URL, `"retry":{"backoff":{"min":"200ms","max":"500ms"}}`)), client.PutOptions{})
		return err
	})

	ctx, checkout := tracer.Start(t.Context(), "checkout")
	sending := client.SendOptions{IdempotencyKey: "order-1", Header: http.Header{}}
	w3c.Inject(ctx, propagation.HeaderCarrier(sending.Header))
	wait.For(t, "the event", func() error {
		_, err := g.nodes[0].Client().Send(ctx, "orders", []byte(`{}`), "application/json", sending)
		return err
	})
	checkout.End()
	var paths []string
	await := func(count int, prefix, suffix string) (found string) {
		wait.For(t, prefix+"..."+suffix, func() error {
			paths = collector.paths(checkout.SpanContext().TraceID().String())
			matches := slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return !strings.HasPrefix(p, prefix) || !strings.HasSuffix(p, suffix) })
			if len(matches) < count {
				return errors.New(strings.Join(paths, "\n"))
			}
			found = strings.TrimSuffix(strings.TrimPrefix(matches[0], prefix), suffix)
			return nil
		})
		return found
	}
	await(1, "checkout > ingest orders on n1 > commit orders on n1", "")
	owner := await(2, "checkout > deliver orders on ", " got 503 > receiver")
	g.byID(owner).Kill()
	fixed.Store(true)
	require.NotEqual(t, owner, await(1, "checkout > deliver orders on ", " got 200 > receiver"))
	t.Logf("the trace:\n%s", strings.Join(paths, "\n"))
}
