package suite

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Proxy forwards TCP connections to a server, and loses or delays responses on demand.
type Proxy struct {
	Addr string
	// Responded counts the bytes from the server.
	Responded atomic.Int64

	t     testing.TB
	next  atomic.Pointer[loss]
	delay atomic.Int64
}

// loss is a pending request to drop one response.
type loss struct {
	marker []byte
	done   chan struct{}
}

// NewProxy forwards to target until the test ends.
func NewProxy(t testing.TB, target string) *Proxy {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := &Proxy{Addr: listener.Addr().String(), t: t}

	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { p.serve(client, target) })
		}
	})

	t.Cleanup(func() {
		listener.Close()
		running.Wait()
	})
	return p
}

// Delay makes new connections as slow to respond as a distant server. It does not limit their bandwidth.
func (p *Proxy) Delay(roundTrip time.Duration) { p.delay.Store(int64(roundTrip)) }

// LoseResponse forwards the next request that contains marker, and cuts the connection when the server responds.
// It returns after the cut.
func (p *Proxy) LoseResponse(marker string) {
	l := &loss{[]byte(marker), make(chan struct{})}
	p.next.Store(l)
	select {
	case <-l.done:
	case <-time.After(waitTimeout):
		p.t.Fatalf("the server responded to no request that contains %q", marker)
	}
}

// serve relays one connection to target, with the configured delay and loss of responses.
func (p *Proxy) serve(client net.Conn, target string) {
	defer client.Close()
	defer context.AfterFunc(p.t.Context(), func() { client.Close() })()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}

	if delay := time.Duration(p.delay.Load()); delay > 0 {
		time.Sleep(delay) // TCP's handshake
		server = newDelayedConn(server, delay)
	}

	var matched atomic.Pointer[loss]
	var requests sync.WaitGroup
	defer requests.Wait()
	requests.Go(func() {
		forward(server, client, func(request []byte) bool {
			if l := p.next.Load(); l != nil && bytes.Contains(request, l.marker) {
				matched.Store(l)
			}
			return true
		})
	})

	forward(client, server, func(response []byte) bool {
		p.Responded.Add(int64(len(response)))
		l := matched.Load()
		if l == nil || !p.next.CompareAndSwap(l, nil) {
			return true
		}
		close(l.done)
		return false
	})
}

// forward copies until a connection fails or pass rejects a chunk. It then closes both connections.
func forward(to, from net.Conn, pass func([]byte) bool) {
	defer to.Close()
	defer from.Close()
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if err != nil || !pass(buf[:n]) {
			return
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// delayedConn passes each write on after a delay, without making the writer wait. One goroutine may write to it.
type delayedConn struct {
	net.Conn
	delay time.Duration
	last  chan struct{} // closed when the latest write is done
}

func newDelayedConn(c net.Conn, delay time.Duration) *delayedConn {
	done := make(chan struct{})
	close(done)
	return &delayedConn{c, delay, done}
}

func (c *delayedConn) Write(b []byte) (int, error) {
	chunk := bytes.Clone(b)
	before := c.last
	done := make(chan struct{})
	c.last = done
	time.AfterFunc(c.delay, func() {
		defer close(done)
		<-before
		_, _ = c.Conn.Write(chunk) // the reader notices a broken connection
	})
	return len(b), nil
}
