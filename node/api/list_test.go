package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// meteredClient takes pause for each piece of a response. Without a pause, it measures the heap at the first piece.
type meteredClient struct {
	*httptest.ResponseRecorder
	heap  int
	pause time.Duration
	cut   chan struct{} // closed by a deadline
}

func (c *meteredClient) Write(p []byte) (int, error) {
	if c.pause == 0 && c.heap == 0 {
		c.heap = liveHeap()
	}
	select {
	case <-time.After(c.pause):
		return c.ResponseRecorder.Write(p)
	case <-c.cut:
		return 0, http.ErrHandlerTimeout
	}
}

func (c *meteredClient) SetWriteDeadline(time.Time) error { close(c.cut); return nil }

func (s *surface) getMetered(path string, pause time.Duration) *meteredClient {
	r := httptest.NewRequest("GET", path, nil)
	r.RemoteAddr, r.Host = "127.0.0.1:5555", "localhost:7070"
	c := &meteredClient{ResponseRecorder: httptest.NewRecorder(), pause: pause, cut: make(chan struct{})}
	s.api.ServeHTTP(c, r)
	return c
}

func liveHeap() int {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// swelling is text that JSON makes six times as large.
var swelling = strings.Repeat("\x01", 250)

func (s *surface) putOffsets(n int) {
	info := s.Put(orders())
	var all []command.Command
	for i := range n {
		offset := &event.Offset{Source: swelling, Partition: fmt.Sprint(swelling, i)}
		body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version, Offset: offset}, event.HashKey{1}, nil, nil, nil)
		require.NoError(s.t, err)
		all = append(all, command.Request{Body: body})
	}
	s.Commit(all...)
}

func TestALongListIsCompleteButNeverWholeInMemory(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		const n = 300
		s := newSurface(t)
		s.putOffsets(3 * n)
		for i := range n {
			spec := `{"semantics":"at-least-once","order":"none","type":"` + strings.Repeat("<", 1500) + `"}`
			s.call("PUT", fmt.Sprintf("/v1/channels/c%d?reason=%s", i, strings.Repeat("%01", 900)), spec).ok(nil)
		}

		var offsets apitype.OffsetList
		var channels apitype.ChannelList
		var trail apitype.AuditPage
		for path, into := range map[string]any{"/v1/channels/orders/offsets": &offsets, "/v1/channels": &channels, "/v1/audit?limit=300": &trail} {
			before := liveHeap()
			c := s.getMetered(path, 0)
			response{t: t, code: c.Code, body: c.Body.String()}.ok(into)
			require.Greater(t, c.Body.Len(), 6*responsePart, path)
			assert.Less(t, c.heap-before, 5*responsePart, path)
		}

		require.Len(t, offsets.Offsets, 3*n)
		require.Len(t, channels.Channels, n+1)
		require.Len(t, trail.Records, n)
		require.NotZero(t, trail.Next)
	})
}

func TestAReaderOfAListInPartsMustKeepTheSameSpeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.putOffsets(400)
		const path = "/v1/channels/orders/offsets"

		for range maxPages / 2 {
			go s.getMetered(path, slowTime*3/4)
		}
		synctest.Wait()

		start := time.Now()
		s.get(path).ok(nil)
		require.Equal(t, slowTime, time.Since(start))
		time.Sleep(time.Minute)
	})
}

func TestFewLargeResponsesOfARouteAreInMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		built, large := make(chan struct{}, 100), make([]byte, slowPart+1)
		s.stub("GET /metrics", s.api.paged(handler{serve: func(w http.ResponseWriter, _ *http.Request) {
			built <- struct{}{}
			w.Header().Set("Content-Type", "text/plain")
			_, _ = w.Write(large)
		}}).serve)

		// The route's first large response lowers the number that it may hold from then on.
		s.get("/metrics").ok(nil)
		<-built

		for i := range 12 {
			s.stall(fmt.Sprint("127.0.0.", 2+i), "GET", "/metrics", "")
		}
		require.Len(t, built, 4)
		time.Sleep(time.Minute)
	})
}
