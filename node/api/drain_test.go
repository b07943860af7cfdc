package api

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/internal/testkit/bubble"
)

// slowBody is a body that has begun and stays open until the test ends it.
type slowBody struct {
	*io.PipeReader
	w *io.PipeWriter
}

func newSlowBody(t *testing.T, begin string) *slowBody {
	r, w := io.Pipe()
	t.Cleanup(func() { _ = w.Close() })
	go func() { _, _ = io.WriteString(w, begin) }()
	return &slowBody{r, w}
}

// post sends a request in the background.
func post(t *testing.T, url string, body io.Reader) <-chan response {
	t.Helper()
	got := make(chan response, 1)
	req, err := http.NewRequest("POST", url, body)
	require.NoError(t, err)
	req.Header.Set("Content-Type", "application/cloudevents-batch+json")
	client := bubble.Client(t)
	go func() {
		resp, err := client.Do(req)
		if err != nil {
			got <- response{t: t, body: err.Error()}
			return
		}
		got <- responseOf(t, resp, nil)
	}()
	return got
}

// oneConnection returns a client that sends all requests over the same connection, while the server keeps it open.
func oneConnection(t *testing.T) *http.Client {
	transport := bubble.Transport(t)
	transport.MaxConnsPerHost = 1
	return &http.Client{Transport: transport}
}

func within(t *testing.T, what string, d time.Duration, ch <-chan response) response {
	t.Helper()
	select {
	case a := <-ch:
		return a
	case <-time.After(d):
		require.Fail(t, "no response: "+what)
		return response{}
	}
}

// bodies is how many bodies may still be read.
func (s *surface) bodies() int {
	s.api.drain.mu.Lock()
	defer s.api.drain.mu.Unlock()
	return len(s.api.drain.mu.bodies)
}

func TestDrainFinishesAcceptedRequestsAndRejectsNewOnes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		begun, release := make(chan struct{}), make(chan struct{})
		s.BeforePropose = func(ctx context.Context, _ []byte) error {
			close(begun)
			<-release
			return ctx.Err()
		}
		server := s.serve()
		accepted := post(t, server.URL+ordersPath, strings.NewReader(batch("a")))
		<-begun
		s.api.BeginDrain()
		s.api.BeginDrain() // twice is as once

		p := within(t, "a new request", 5*time.Second, post(t, server.URL+ordersPath, strings.NewReader(batch("b")))).problem(503, "shutting-down")
		require.Equal(t, "no", p.Committed)
		s.call("PUT", "/v1/channels/new", `{}`).problem(503, "shutting-down")
		s.call("POST", "/v1/cluster/transfer", `{}`).problem(503, "shutting-down")
		s.get("/readyz").problem(503, "not-ready")
		s.get("/v1/channels").ok(nil)

		expired, cancel := context.WithCancel(context.Background())
		cancel()
		require.ErrorIs(t, s.api.WaitDrained(expired), context.Canceled, "one accepted request has no response yet")
		// Its body is fully read, so cutting off bodies must not abort its commit.
		s.api.CutBodies()
		close(release)
		within(t, "the accepted request", 5*time.Second, accepted).ok(nil)
		require.NoError(t, s.api.WaitDrained(context.Background()))
		require.NoError(t, s.api.WaitQuiet(context.Background()))
	})
}

func TestDrainWithNothingAcceptedIsOverAtOnce(t *testing.T) {
	s := newSurface(t)
	s.api.BeginDrain()
	require.NoError(t, s.api.WaitDrained(context.Background()))
	require.NoError(t, s.api.WaitQuiet(context.Background()))
}

func TestBodiesCutOffByADrainGetAResponse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		server := s.serve()

		got := post(t, server.URL+ordersPath, newSlowBody(t, "["))
		require.Eventually(t, func() bool { return s.bodies() == 1 }, 5*time.Second, time.Millisecond)

		s.api.BeginDrain()
		s.api.CutBodies()

		p := within(t, "the upload", 5*time.Second, got).problem(503, "shutting-down")
		require.Equal(t, "no", p.Committed)
		require.NoError(t, s.api.WaitDrained(context.Background()))
		require.Zero(t, accepted(t, s))
	})
}

// A request that was accepted before the drain may not start to read its body until after CutBodies has interrupted the
// running uploads. It must not hold up the shutdown either.
func TestADrainAlsoInterruptsAnUploadThatBeginsAfterCutBodies(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	s.api.BeginDrain()
	s.api.CutBodies()

	// The upload asks for an hour to read its body.
	recorded := &deadlines{}
	done := s.api.drain.reading(http.NewResponseController(recorded), time.Now().Add(time.Hour))
	done()

	require.False(t, recorded.read.After(time.Now()), "the read deadline must have passed already")
}

type deadlines struct {
	http.ResponseWriter
	read time.Time
}

func (d *deadlines) SetReadDeadline(t time.Time) error { d.read = t; return nil }

func TestABadBodyDuringADrainIsStillABadBody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.BeforePropose = nil

		r, w := io.Pipe()
		server := s.serve()
		got := post(t, server.URL+ordersPath, r)
		require.Eventually(t, func() bool { return s.bodies() == 1 }, 5*time.Second, time.Millisecond)

		s.api.BeginDrain()
		_, err := io.WriteString(w, "no json")
		require.NoError(t, err)
		require.NoError(t, w.Close())

		within(t, "the bad body", 5*time.Second, got).problem(400, "bad-event")
	})
}

// A trickling client gets a definite response within the request's timeout. So does a client whose body is rejected
// unread.
func TestATricklingBodyGetsAResponseWithinTheTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t, func(c *limits) { c.Timeout = 100 * time.Millisecond })
		s.Put(orders())
		server := s.serve()
		for _, path := range []string{ordersPath, ordersPath + "?timeout=50ms"} {
			p := within(t, path, 5*time.Second, post(t, server.URL+path, newSlowBody(t, "["))).problem(408, "bad-request")
			require.Equal(t, "no", p.Committed)
		}
		within(t, "no such channel", 5*time.Second, post(t, server.URL+"/v1/channels/none/events", newSlowBody(t, "["))).problem(404, "no-such-channel")
		all := s.occupy("other", s.deps.Ingest.Config().InFlightBytes)
		within(t, "overload", 5*time.Second, post(t, server.URL+ordersPath, newSlowBody(t, "["))).problem(429, "overloaded")
		all.Leave()

		req, err := http.NewRequest("PUT", server.URL+"/v1/channels/new", newSlowBody(t, "{"))
		require.NoError(t, err)
		resp, err := bubble.Client(t).Do(req)
		responseOf(t, resp, err).problem(408, "bad-request")
		s.requireNothingReserved()
	})
}

// A trickling upload gets half of the timeout. At 16 KiB a second it gets all of it.
func TestSlowBodyGetsAnEarlierDeadline(t *testing.T) {
	rc := &deadlines{}
	var d drainState
	d.init()
	r := bytes.NewReader(make([]byte, 400<<10))
	b := &pacedBody{ReadCloser: io.NopCloser(r), drain: &d, rc: http.NewResponseController(rc), begun: time.Now(), timeout: 10 * time.Second}
	require.Equal(t, 5*time.Second, b.deadline().Sub(b.begun))

	for range 16 {
		_, err := b.Read(make([]byte, 1<<10))
		require.NoError(t, err)
	}
	require.Equal(t, 6*time.Second, rc.read.Sub(b.begun))

	_, err := io.Copy(io.Discard, b)
	require.NoError(t, err)
	require.Equal(t, 10*time.Second, rc.read.Sub(b.begun), "never more than there is")

	d.cutBodies()
	d.extend(b.rc, time.Now().Add(time.Hour))
	require.False(t, rc.read.After(time.Now()), "a body that was cut off gets no new deadline")
}

// The deadline of a body does not stay on the connection for the requests that follow.
func TestConnectionIsReusableAfterTheBodyDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t, func(c *limits) { c.Timeout = 100 * time.Millisecond })
		s.Put(orders())
		server := s.serve()
		client := oneConnection(t)

		for i := range 3 {
			resp, err := client.Post(server.URL+ordersPath, "application/cloudevents-batch+json", bytes.NewReader([]byte(batch("a"))))
			responseOf(t, resp, err).ok(nil)
			if i < 2 {
				<-time.After(150 * time.Millisecond)
			}
		}
	})
}

// A slow write without a body must not break later requests on the connection either.
func TestConnectionIsReusableAfterASlowWriteWithoutABody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.BeforePropose = func(ctx context.Context, _ []byte) error { <-ctx.Done(); return nil }
		server := s.serve()
		client := oneConnection(t)

		req, err := http.NewRequest("DELETE", server.URL+"/v1/channels/orders?timeout=100ms", nil)
		require.NoError(t, err)
		resp, err := client.Do(req)
		responseOf(t, resp, err).ok(nil)

		resp, err = client.Get(server.URL + "/v1/dlq")
		responseOf(t, resp, err).ok(nil)
	})
}

// An early response must reach a client that is still sending. A reset would leave the outcome unknown. The
// kernel sends that reset, so the test uses real sockets.
func TestARejectionReachesAClientThatStillSends(t *testing.T) {
	s := newSurface(t)
	s.Put(orders())
	server := s.serve()
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()

	rejected := func(status int, kind string) {
		for range 3 {
			resp, err := client.Post(server.URL+ordersPath, "application/json", bytes.NewReader(make([]byte, 20<<20)))
			require.NoError(t, err)
			require.Equal(t, "no", responseOf(t, resp, err).problem(status, kind).Committed)
		}
	}

	rejected(413, "too-large")
	s.api.BeginDrain()
	rejected(503, "shutting-down")
}

// An accepted request is completed even if its client disconnects.
func TestAClientThatLeavesDoesNotUndoItsCommit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())

		ended := make(chan error, 1)
		begun := make(chan struct{})
		gone := make(chan struct{})
		s.BeforePropose = func(ctx context.Context, _ []byte) error {
			close(begun)
			<-gone
			select {
			case <-ctx.Done():
				ended <- ctx.Err()
				return &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonDeadline}
			case <-time.After(50 * time.Millisecond):
				ended <- nil
				return nil
			}
		}

		server := s.serve()
		ctx, cancel := context.WithCancel(context.Background())
		req, err := http.NewRequestWithContext(ctx, "POST", server.URL+ordersPath, strings.NewReader(batch("a")))
		require.NoError(t, err)
		req.Header.Set("Content-Type", "application/cloudevents-batch+json")
		go func() {
			<-begun
			cancel()
		}()
		_, err = oneConnection(t).Do(req)
		require.Error(t, err)

		close(gone)
		require.NoError(t, <-ended)
		require.NoError(t, s.api.WaitQuiet(context.Background()))
		require.Equal(t, uint64(1), accepted(t, s))
	})
}
