package api

import (
	"context"
	"io"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

const linesType = "Content-Type: application/x-ndjson"

// stallUpload sends the first n bytes of a body, and then nothing. It must be called inside a synctest bubble.
func (s *surface) stallUpload(authorization string, n int) {
	rest, client := io.Pipe()
	r := httptest.NewRequest("POST", ordersPath, io.MultiReader(strings.NewReader(strings.Repeat(" ", n)), rest))
	r.Header.Set("Content-Type", "application/x-ndjson")
	r.Header.Set("Authorization", strings.TrimPrefix(authorization, "Authorization: "))
	s.t.Cleanup(func() { _ = client.CloseWithError(io.ErrUnexpectedEOF); synctest.Wait() })
	go s.api.ServeHTTP(httptest.NewRecorder(), r)
	synctest.Wait()
}

func TestStalledUploadsLockNoOtherProducerOut(t *testing.T) {
	for limit, sent := range map[string]int{"in_flight": 0, "in_flight_bytes": 10_000} {
		t.Run(limit, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSurface(t, func(c *limits) { c.InFlight, c.InFlightBytes = 64, 1<<20 })
				s.Put(orders())
				as := s.withEntries(map[string]string{"eve": `allow: ["producer:*"]`, "shop": `allow: ["producer:*"]`})

				for range 64 {
					s.stallUpload(as["eve"], sent)
				}

				body := batch("a=" + strings.Repeat("x", 30_000))
				s.call("POST", ordersPath, body, batchType, as["eve"]).problem(429, "overloaded")
				s.call("POST", ordersPath, body, batchType, as["shop"]).ok(nil)
			})
		})
	}
}

// Every line gets a copy of both headers, so these 28 KB would become a batch of 82 MB.
func TestLongHeadersCannotMultiplyASmallBody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		long := strings.Repeat("x", 4096)
		send := func(lines string) response {
			return s.call("POST", ordersPath, lines, linesType, "Penstock-Source: "+long, "Penstock-Type: "+long)
		}
		p := send(strings.Repeat("1\n", 10_000)).problem(413, "too-large")
		require.Equal(t, int64(4<<20), p.Limit)
		require.Equal(t, 513, p.Line)
		send(strings.Repeat("1\n\n", 512)).ok(nil)
	})
}

func TestShortLinesCountWithTheirAttributes(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	var during int64
	s.BeforePropose = func(context.Context, []byte) error { _, during = s.reserved(); return nil }
	for _, lines := range []int{100, 2000} {
		s.call("POST", ordersPath, strings.Repeat("1\n", lines), linesType, "Penstock-Source: "+strings.Repeat("x", 1000)).ok(nil)
		require.Greater(t, during, int64(lines*1000))
	}
}

func TestPaddingIsFreedBeforeTheCommit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const padding = 8<<20 - 1
		s := newSurface(t, func(c *limits) { c.Limits.BodyBytes = padding + 1 })
		s.Put(orders())

		live := func() int64 {
			var m runtime.MemStats
			runtime.GC()
			runtime.GC() // pools take two cycles to empty
			runtime.ReadMemStats(&m)
			return int64(m.HeapAlloc)
		}

		body := zipped(t, "1"+strings.Repeat(" ", padding))
		before, during := live(), int64(0)
		s.BeforePropose = func(context.Context, []byte) error { during = live(); return nil }
		s.call("POST", ordersPath, body, linesType, "Content-Encoding: gzip").ok(nil)

		require.Less(t, during-before, int64(padding/2))
	})
}

// A large response blocks its handler, with the connection and the admission, until the client reads it.
func TestRejectionsDoNotEchoLongInput(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	long := strings.Repeat("&", 50_000)
	for name, got := range map[string]response{
		"offset":      s.call("POST", ordersPath+"?source=s&offset="+strings.Repeat("%01", 20_000), "", linesType),
		"bad value":   s.call("POST", ordersPath, "1", "Ce-Specversion: 1.0", "Ce-"+long+": %ff"),
		"large value": s.call("POST", ordersPath, "1", "Ce-Specversion: 1.0", "Ce-"+long+": "+long[:5000]),
		"control":     s.call("POST", ordersPath, "1", "Ce-Specversion: 1.0", "Ce-"+long+": %01"),
	} {
		require.Contains(t, []int{400, 413}, got.code, name)
		require.Less(t, len(got.body), 2000, name)
	}
}

func TestPaddingAndBrokenBodiesCountAgainstTheQuota(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	const entry = `allow: ["producer:orders"], quota: {bytes: 1KiB}`
	as := s.withEntries(map[string]string{"padded": entry, "broken": entry})

	// A caller without debt may exceed its quota with one request. Each sends 500 KiB of spaces, one of them before a
	// small valid batch and the other before invalid JSON.
	padding := strings.Repeat(" ", 500<<10)
	s.call("POST", ordersPath, padding+batch("a"), batchType, as["padded"]).ok(nil)
	s.call("POST", ordersPath, padding+"]", batchType, as["broken"])

	// Both were charged for the whole body, so even a small request is now over the quota.
	for _, name := range []string{"padded", "broken"} {
		s.call("POST", ordersPath, batch("b"), batchType, as[name]).problem(429, "quota-exceeded")
	}
}

func TestTheRejectionOfUnknownParametersIsShort(t *testing.T) {
	long := strings.Repeat("%F3%A0%80%81", 64) // each is quoted as ten bytes
	err := route{query: []string{"detail"}}.checkQuery("a" + long + "&b" + long + "&c" + long)
	require.Less(t, len(err.Error()), 400)
}
