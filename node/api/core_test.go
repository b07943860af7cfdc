package api

import (
	"bytes"
	"compress/gzip"
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

func gzipped(t *testing.T, text string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write([]byte(text))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.String()
}

// busyCores occupies all core slots of the API until give is called.
func (s *surface) busyCores() (give func()) {
	s.rewire(func(d *Deps) { d.Cores = cores.New(1) })
	ctx := cores.Begin(context.Background(), s.deps.Cores, "others")
	require.NoError(s.t, cores.Step(ctx))
	long := make(chan struct{})
	go func() {
		ctx := cores.Begin(context.Background(), s.deps.Cores, "others")
		_ = cores.Long(ctx, func() { <-long })
	}()
	synctest.Wait()
	return func() { cores.Leave(ctx); close(long) }
}

// A CPU-heavy request waits for a core until its deadline, and no longer. A small request does not wait.
func TestWorkWaitsForACoreWithinItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		held := orders()
		held.Name, held.Schema = "held", spec.RawJSON(`{"items":{"anyOf":[{"type":"number"},{"type":"string"}]}}`)
		s.Put(held)
		s.Send("orders", "a")
		defer s.busyCores()()

		s.call("POST", ordersPath, batch("small"), batchType).ok(nil)
		s.call("POST", ordersPath, gzipped(t, batch("packed")), batchType, "Content-Encoding: gzip").ok(nil)
		s.call("POST", "/v1/channels/held/events", `["1"]`, "Content-Type: application/json").ok(nil)
		s.get("/v1/channels/orders/ledger").ok(nil)
		s.get("/healthz").ok(nil)

		large := batch("large=" + strings.Repeat("x", cores.Free))
		list := func(n int) string { return "[" + strings.Repeat("1,", n) + "1]" }
		for name, ask := range map[string]func() response{
			"parsing": func() response { return s.call("POST", ordersPath+"?timeout=2s", large, batchType) },
			"inflating": func() response {
				return s.call("POST", ordersPath+"?timeout=2s", gzipped(t, large), batchType, "Content-Encoding: gzip")
			},
			"schema": func() response {
				return s.call("POST", "/v1/channels/held/events?timeout=2s", list(500), "Content-Type: application/json")
			},
			"dear schema": func() response {
				return s.call("POST", "/v1/channels/held/events?timeout=2s", list(5000), "Content-Type: application/json")
			},
			"page":         func() response { return s.get("/v1/channels/orders/events?from=1") },
			"explain":      func() response { return s.get("/v1/events/none") },
			"dead letters": func() response { return s.get("/v1/dlq?events=1") },
			"channels":     func() response { return s.get("/v1/channels") },
			"metrics":      func() response { return s.get("/metrics") },
		} {
			begin := time.Now()
			p := ask().problem(429, "overloaded")
			require.Contains(t, p.Detail, "cores", name)
			require.Equal(t, "no", p.Committed, name)
			within := s.api.timeout()
			if strings.Contains("parsing inflating dear schema", name) {
				within = 2 * time.Second
			}
			require.Equal(t, within, time.Since(begin), name)
		}
	})
}

// slowClient takes a while to read.
type slowClient struct {
	*httptest.ResponseRecorder
	reads chan struct{}
}

func (s slowClient) Write(p []byte) (int, error) { <-s.reads; return s.ResponseRecorder.Write(p) }

func TestNoRequestHoldsACoreWhileItsClientReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.Send("orders", "a")

		for _, path := range []string{"/v1/channels/orders/events?from=1", "/v1/events/a", "/v1/dlq", "/v1/channels", "/metrics", "/v1/events/none"} {
			client := slowClient{httptest.NewRecorder(), make(chan struct{})}
			r := httptest.NewRequest(http.MethodGet, path, nil)
			r.RemoteAddr, r.Host = "127.0.0.1:5555", "localhost:7070"
			go s.api.ServeHTTP(client, r)
			synctest.Wait()
			require.Zero(t, s.deps.Cores.Busy(), path)

			close(client.reads)
			synctest.Wait()
			require.NotEmpty(t, client.Body.String(), path)
		}
	})
}
