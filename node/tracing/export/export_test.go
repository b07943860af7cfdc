package export

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	wire "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// lines is a log that is safe for concurrent use.
type lines struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// openWith opens an export with only these variables. Each is NAME=VALUE, without OTEL_.
func openWith(t *testing.T, allowed bool, variables ...string) (Export, *lines) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "OTEL_") {
			t.Setenv(name, "")
		}
	}
	for _, v := range variables {
		name, value, _ := strings.Cut(v, "=")
		t.Setenv("OTEL_"+name, value)
	}
	log := new(lines)
	logger := slog.New(slog.NewTextHandler(log, nil))
	CaptureLibraryLog(logger)
	e := Open(Config{Allowed: allowed, NodeID: "n1", Metrics: prometheus.NewRegistry(), Logger: logger})
	t.Cleanup(e.Close)
	return e, log
}

func makeSpans(e Export, n int) {
	for range n {
		_, span := e.Provider().Tracer("").Start(context.Background(), "s")
		span.End()
	}
}

func TestTracingIsOffUnlessTheVariablesAskForItWithoutAMistake(t *testing.T) {
	const endpoint = "EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:1"
	for variables, logged := range map[string]string{
		"SERVICE_NAME=x":                       "",
		endpoint + " SDK_DISABLED=TRUE":        "",
		endpoint + " TRACES_EXPORTER=none":     "",
		"EXPORTER_OTLP_LOGS_ENDPOINT=http://x": "",

		endpoint:                                 "tracing is on",
		"TRACES_EXPORTER=otlp":                   "tracing is on",
		"EXPORTER_OTLP_TRACES_ENDPOINT=http://x": "tracing is on",
		endpoint + " EXPORTER_OTLP_PROTOCOL=thrift EXPORTER_OTLP_TRACES_PROTOCOL=grpc": "tracing is on",
		endpoint + " TRACES_SAMPLER=parentbased_traceidratio TRACES_SAMPLER_ARG=0.01":  "ParentBased{root:TraceIDRatioBased{0.01}",

		"TRACES_EXPORTER=zipkin":                                        "want otlp or none",
		"EXPORTER_OTLP_ENDPOINT=user:hidden@collector:4318":             "OTEL_EXPORTER_OTLP_ENDPOINT: want a URL",
		endpoint + " EXPORTER_OTLP_PROTOCOL=thrift":                     "want one of http/protobuf",
		endpoint + " TRACES_SAMPLER=xray":                               "want always_on",
		endpoint + " TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=1%": "want a number from 0 to 1",
		endpoint + " BSP_MAX_QUEUE_SIZE=-1":                             "want a number from 1 to",
	} {
		e, log := openWith(t, true, strings.Fields(variables)...)
		require.Equal(t, logged != "" && !strings.Contains(logged, "want"), e.Provider() != nil, variables)
		require.Equal(t, logged == "", log.String() == "", variables)
		require.Contains(t, log.String(), logged)
		require.NotContains(t, log.String(), "hidden")
	}
	e, _ := openWith(t, false, endpoint)
	require.Nil(t, e.Provider(), "the simulator's nodes ignore the variables")
}

func TestAMistakeInTheCredentialsIsLoggedWithoutThem(t *testing.T) {
	_, log := openWith(t, true, "TRACES_EXPORTER=otlp", "EXPORTER_OTLP_HEADERS=Authorization: hidden")
	require.Contains(t, log.String(), "parse headers")
	require.NotContains(t, log.String(), "hidden")
}

// collector takes requests over both protocols, and notes each with its header "key".
type collector struct {
	wire.UnimplementedTraceServiceServer
	got lines
}

func (c *collector) Export(ctx context.Context, q *wire.ExportTraceServiceRequest) (*wire.ExportTraceServiceResponse, error) {
	_, err := io.WriteString(&c.got, strings.Join(metadata.ValueFromIncomingContext(ctx, "key"), "")+q.String())
	return new(wire.ExportTraceServiceResponse), err
}

func (c *collector) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var q wire.ExportTraceServiceRequest
	if body, _ := io.ReadAll(r.Body); r.URL.Path == "/v1/traces" && proto.Unmarshal(body, &q) == nil {
		_, _ = io.WriteString(&c.got, r.Header.Get("key")+q.String())
	}
}

func TestSpansReachACollectorOverBothProtocols(t *testing.T) {
	overHTTP, overGRPC := new(collector), new(collector)
	web := httptest.NewServer(overHTTP)
	defer web.Close()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	wire.RegisterTraceServiceServer(server, overGRPC)
	go server.Serve(l)
	defer server.Stop()

	for c, variables := range map[*collector][]string{
		overHTTP: {"EXPORTER_OTLP_ENDPOINT=" + web.URL},
		overGRPC: {"EXPORTER_OTLP_ENDPOINT=http://" + l.Addr().String(), "EXPORTER_OTLP_PROTOCOL=grpc"},
	} {
		e, _ := openWith(t, true, append(variables, "EXPORTER_OTLP_HEADERS=key=sesame", "SERVICE_NAME=renamed")...)
		makeSpans(e, 1)
		require.NoError(t, e.provider.ForceFlush(t.Context()))
		e.Close()

		for _, text := range []string{"sesame", `"renamed"`, `"n1"`} {
			require.Contains(t, c.got.String(), text, variables)
		}
	}
}

// exporter responds to each export with the result of its function.
type exporter func(context.Context) error

func (e exporter) ExportSpans(ctx context.Context, _ []sdk.ReadOnlySpan) error { return e(ctx) }
func (exporter) Shutdown(context.Context) error                                { return nil }

func startWith(e exporter) (Export, counters, *lines) {
	spans, log := newCounters(prometheus.NewRegistry()), new(lines)
	return start(newQueue(e, 1000, spans, slog.New(slog.NewTextHandler(log, nil))), sdk.AlwaysSample(), resource.Empty()), spans, log
}

func TestAHangingCollectorDelaysNoCallerAndTheStopOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, spans, log := startWith(func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		began := time.Now()
		makeSpans(e, sdk.DefaultMaxExportBatchSize)
		synctest.Wait()
		makeSpans(e, 5000)
		require.Zero(t, time.Since(began))
		require.Equal(t, 4000.0, testutil.ToFloat64(spans.dropped))

		e.Close()
		require.Equal(t, closeTimeout, time.Since(began))
		synctest.Wait() // a goroutine that remains fails the test
		require.Equal(t, 1000.0+sdk.DefaultMaxExportBatchSize, testutil.ToFloat64(spans.failed))
		require.Contains(t, log.String(), "the last spans were not exported")
	})
}

func TestTheLogHasOneLineWhenSpansGetLostAndOneWhenThatEnds(t *testing.T) {
	for cause, collector := range map[string]exporter{
		"connection refused":        func(context.Context) error { return errors.New("connection refused") },
		"faster than the collector": func(context.Context) error { time.Sleep(3 * time.Second); return nil },
	} {
		synctest.Test(t, func(t *testing.T) {
			fixed := time.Now().Add(5 * time.Minute)
			e, spans, log := startWith(func(ctx context.Context) error {
				if time.Now().Before(fixed) {
					return collector(ctx)
				}
				return nil
			})

			for range 40 {
				makeSpans(e, map[bool]int{true: 1600, false: 10}[time.Now().Before(fixed)])
				time.Sleep(10 * time.Second)
			}
			e.Close()

			logged := strings.Split(strings.TrimSpace(log.String()), "\n")
			require.Len(t, logged, 2)
			require.Contains(t, logged[0], cause)
			require.Contains(t, logged[1], "no longer failing")
			require.Equal(t, 30*1600.0+10*10, testutil.ToFloat64(spans.exported)+testutil.ToFloat64(spans.failed)+testutil.ToFloat64(spans.dropped))
		})
	}
}
