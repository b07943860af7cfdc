package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"
	wire "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/protobuf/proto"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
)

// spanNames is a collector that keeps only the names of spans, by the id of their trace and of each linked trace.
type spanNames struct {
	mu    sync.Mutex
	names map[string][]string
	hangs bool
}

func (c *spanNames) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var q wire.ExportTraceServiceRequest
	body, _ := io.ReadAll(r.Body)
	_ = proto.Unmarshal(body, &q) // the test misses the spans of a bad request
	c.mu.Lock()
	for _, resource := range q.ResourceSpans {
		for _, span := range resource.ScopeSpans[0].Spans {
			id := fmt.Sprintf("%x", span.TraceId)
			if len(span.ParentSpanId) == 0 && len(span.Links) > 0 {
				id = fmt.Sprintf("%x", span.Links[0].TraceId)
			}
			c.names[id] = append(c.names[id], span.Name)
		}
	}
	hangs := c.hangs
	c.mu.Unlock()
	if hangs {
		<-r.Context().Done()
	}
}

func (c *spanNames) of(trace string) []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Compact(slices.Sorted(slices.Values(c.names[trace])))
}

func (c *spanNames) await(t *testing.T, trace string, want ...string) {
	t.Helper()
	wait.For(t, "the spans of "+trace, func() error {
		if have := c.of(trace); !slices.Equal(have, want) {
			return fmt.Errorf("have %q, want %q", have, want)
		}
		return nil
	})
}

func TestEachWayInMakesSpansButAnUnauthenticatedCallerMakesNone(t *testing.T) {
	t.Parallel()
	const secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
	collector := &spanNames{names: map[string][]string{}}
	web, to := httptest.NewServer(collector), startReceiver(t)
	t.Cleanup(web.Close)
	g, k := startGuarded(t, options{
		Size:   1,
		Single: true,
		Env: append(counterEnv(t),
			"OTEL_EXPORTER_OTLP_ENDPOINT="+web.URL, "OTEL_BSP_SCHEDULE_DELAY=20", "PENSTOCK_SECRET_IN="+secret,
		),
	}, map[string][]string{"root": oneOfEach["root"]})
	p, c := g.nodes[0], g.client()
	_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", `"inbound":{"scheme":"standard-webhooks","secrets":["${env:PENSTOCK_SECRET_IN}"]}`,
		webhookEmitter("out", to.url(), `"retry":{"max_attempts":1}`)), client.PutOptions{})
	require.NoError(t, err)
	traceOf := func(n int) string { return fmt.Sprintf("%032x", n) }
	post := func(route string, trace, want int, header http.Header) {
		req, err := http.NewRequest(http.MethodPost, "http://"+p.HTTP+"/v1/channels/orders/"+route, strings.NewReader(`{}`))
		require.NoError(t, err)
		req.Header = header
		header.Set("Content-Type", "application/json")
		header.Set("Traceparent", "00-"+traceOf(trace)+"-b7ad6b7169203331-01")
		status, response := roundTrip(t, req)
		require.Equal(t, want, status, response)
	}
	signer, err := standardwebhooks.NewWebhook(secret)
	require.NoError(t, err)
	now := time.Now()
	signature, err := signer.Sign("m1", now, []byte(`{}`))
	require.NoError(t, err)
	signed := func(id string) http.Header {
		return http.Header{"Webhook-Id": {id}, "Webhook-Timestamp": {fmt.Sprint(now.Unix())}, "Webhook-Signature": {signature}}
	}
	producer := http.Header{"Authorization": {"Bearer " + k.tokens["root"]}}

	post("events", 1, 401, http.Header{})
	post("inbound", 1, 401, signed("forged"))
	post("inbound", 2, 200, signed("m1"))
	collector.await(t, traceOf(2), "commit orders", "deliver orders", "ingest orders")
	require.Empty(t, collector.of(traceOf(1)), "spans are exported in the order of their ends")
	tokenFile := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(tokenFile, []byte(k.tokens["root"]), 0o600))
	explained, _ := g.run(0, "", "--token-file", tokenFile, "explain", "m1")
	require.Contains(t, explained, traceOf(2))

	to.respondWith(http.StatusBadRequest)
	post("events", 3, 200, producer)
	var letters []apitype.DeadLetter
	wait.For(t, "a dead letter", func() (err error) {
		if letters, err = c.DeadLetters(t.Context(), client.DeadLetterFilter{}); err == nil && len(letters) == 0 {
			err = fmt.Errorf("none yet")
		}
		return err
	})
	to.respondWith(http.StatusOK)
	_, err = c.Replay(t.Context(), apitype.ActionRequest{IDs: []string{letters[0].ID}})
	require.NoError(t, err)
	collector.await(t, traceOf(3), "commit orders", "deliver orders", "ingest orders", "replay orders")

	_, err = c.PutChannel(t.Context(), "numbers", channelSpec("numbers", counterSource(t.TempDir()), webhookEmitter("out", to.url(), "")), client.PutOptions{})
	require.NoError(t, err)
	var record apitype.Explained
	wait.For(t, "a record", func() (err error) {
		record, err = c.Explain(t.Context(), "101", client.ExplainOptions{})
		return err
	})
	collector.await(t, record.Events[0].TraceID, "commit numbers", "deliver numbers", "ingest numbers")

	collector.mu.Lock()
	collector.hangs = true
	collector.mu.Unlock()
	post("events", 4, 200, producer)
	require.Zero(t, p.Terminate(), "a hanging collector does not spoil the stop")
	require.Contains(t, testcluster.Tail(p.Log, 6000), "the last spans were not exported")
}
