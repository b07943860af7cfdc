package listen

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// get sends a request on a new connection, leaves it open, and returns the status.
func get(t *testing.T, c net.Conn, path string) int {
	t.Helper()
	require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
	req, err := http.NewRequest("GET", "http://node"+path, nil)
	require.NoError(t, err)
	require.NoError(t, req.Write(c))
	return readStatus(t, c)
}

func readStatus(t *testing.T, c net.Conn) int {
	t.Helper()
	line := make([]byte, 12) // HTTP/1.1 NNN
	_, err := io.ReadFull(c, line)
	require.NoError(t, err)
	return int(line[9]-'0')*100 + int(line[10]-'0')*10 + int(line[11]-'0')
}

func TestConnectionsNearTheLimitGetARejection(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &httptest.Server{
		Listener: Limit(l, Limits{2, 2, 100, 0}),
		Config: &http.Server{
			ConnContext: ConnContext,
			Handler:     Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }), func(*http.Request) string { return "ada" }),
		},
	}
	server.Start()
	defer server.Close()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	one, two := dial(), dial()
	require.Equal(t, 204, get(t, one, "/v1/channels"))
	require.Equal(t, 204, get(t, two, "/v1/channels"))
	three := dial()
	require.Equal(t, 429, get(t, three, "/v1/channels"))
	require.Equal(t, 503, get(t, dial(), "/v1/channels/hooks/inbound"), "some senders retry only after a 5xx")
	health := dial()
	require.Equal(t, 204, get(t, health, "/healthz"), "health checks are still served")
	fourth := dial()
	require.Equal(t, 204, get(t, fourth, "/metrics"), "the rejected connection was closed, its place is free again")

	// All slots are taken, so the next connection waits for a free one.
	waiting := dial()
	req, err := http.NewRequest("GET", "http://node/healthz", nil)
	require.NoError(t, err)
	require.NoError(t, req.Write(waiting))
	require.NoError(t, one.Close())
	require.NoError(t, waiting.SetDeadline(time.Now().Add(time.Minute)))
	require.Equal(t, 204, readStatus(t, waiting))
}

func TestAFullListenerStillCloses(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	limited := Limit(l, Limits{Served: 1, Crowded: 0, PerAddress: 1, Local: 0})

	c, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer c.Close()
	accepted, err := limited.Accept()
	require.NoError(t, err)
	defer accepted.Close()

	got := make(chan error, 1)
	go func() {
		_, err := limited.Accept()
		got <- err
	}()

	require.NoError(t, limited.Close())
	require.ErrorIs(t, <-got, net.ErrClosed)
	require.Error(t, limited.Close())

	require.NoError(t, accepted.Close())
	require.Error(t, accepted.Close(), "the slot is released only once")
	require.Zero(t, limited.mu.open)
	require.Empty(t, limited.mu.from)
}

// listenForManyAddresses returns a listener, and a function that connects to it as if from the given address. The
// addresses are made up, because macOS can bind no loopback address besides 127.0.0.1.
func listenForManyAddresses(t *testing.T) (_ net.Listener, from func(ip string) net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	disguising := &disguisingListener{Listener: l, addresses: map[string]net.Addr{}}

	return disguising, func(ip string) net.Conn {
		disguising.mu.Lock()
		defer disguising.mu.Unlock()

		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })

		disguising.addresses[c.LocalAddr().String()] = &net.TCPAddr{IP: net.ParseIP(ip)}
		return c
	}
}

type disguisingListener struct {
	net.Listener

	mu        sync.Mutex
	addresses map[string]net.Addr // by the client's real address
}

func (l *disguisingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return disguisedConn{c, cmp.Or(l.addresses[c.RemoteAddr().String()], c.RemoteAddr())}, nil
}

type disguisedConn struct {
	net.Conn
	remote net.Addr
}

func (c disguisedConn) RemoteAddr() net.Addr { return c.remote }

// One address cannot exceed its quota, so other addresses can still connect.
func TestOneAddressCannotLockOthersOut(t *testing.T) {
	l, from := listenForManyAddresses(t)
	server := &httptest.Server{
		Listener: Limit(l, Limits{Served: 10, Crowded: 2, PerAddress: 3, Local: 0}),
		Config: &http.Server{
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }),
		},
	}
	server.Start()
	defer server.Close()

	var held []net.Conn
	for range 3 {
		c := from("127.0.0.2")
		require.Equal(t, 204, get(t, c, "/"))
		held = append(held, c)
	}

	for range 20 {
		c := from("127.0.0.2")
		require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
		_, err := c.Read(make([]byte, 1))
		require.Error(t, err)
		require.False(t, errors.Is(err, os.ErrDeadlineExceeded), "closed at once")
	}

	require.Equal(t, 204, get(t, from("127.0.0.3"), "/"))

	require.NoError(t, held[0].Close())
	require.Eventually(t, func() bool { return tryGet(from("127.0.0.2")) == 204 }, time.Minute, 10*time.Millisecond, "its place is free again")
}

func tryGet(c net.Conn) int {
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
		return 0
	}
	line := make([]byte, 12)
	if _, err := io.ReadFull(c, line); err != nil {
		return 0
	}
	return int(line[9]-'0')*100 + int(line[10]-'0')*10 + int(line[11]-'0')
}

// Anonymous connections cannot lock others out, because the oldest idle one gives way.
func TestManyAddressesCannotLockOthersOut(t *testing.T) {
	l, from := listenForManyAddresses(t)
	busy := make(chan struct{})
	limited := Limit(l, Limits{Served: 4, Crowded: 2, PerAddress: 3, Local: 2})
	server := &httptest.Server{
		Listener: limited,
		Config: &http.Server{
			ConnContext: ConnContext,
			Handler: Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/busy" {
					<-busy
				}
				w.WriteHeader(http.StatusNoContent)
			}), func(r *http.Request) string { return r.URL.Query().Get("token") }),
		},
	}
	server.Start()
	defer server.Close()
	defer close(busy)

	known, working := from("127.0.0.2"), from("127.0.0.3")
	responses := bufio.NewReader(known)
	ask := func(path string) int {
		tryPath(known, path)
		require.NoError(t, known.SetDeadline(time.Now().Add(time.Minute)))
		resp, err := http.ReadResponse(responses, nil)
		require.NoError(t, err)
		return resp.StatusCode
	}

	require.Equal(t, 204, ask("/?token=ada"))
	go tryPath(working, "/busy")

	var idle []net.Conn
	for i := range 20 {
		c := from("127.0.0." + strconv.Itoa(10+i))
		require.Equal(t, 204, get(t, c, "/v1/channels"), "connection %d is served", i)
		idle = append(idle, c)
	}

	require.NoError(t, idle[0].SetDeadline(time.Now().Add(time.Minute)))
	_, err := io.ReadAll(idle[0])
	require.False(t, errors.Is(err, os.ErrDeadlineExceeded), "the one that waited longest was closed")
	require.Equal(t, 204, ask("/v1/channels"), "an authenticated connection stays open")

	limited.mu.Lock()
	require.LessOrEqual(t, limited.mu.open, 5)
	limited.mu.Unlock()
}

func tryPath(c net.Conn, path string) {
	_, _ = io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n")
}

// backlog is a listener that always has a connection waiting.
type backlog struct{ net.Listener }

func (backlog) Accept() (net.Conn, error) {
	c, _ := net.Pipe()
	return c, nil
}

func TestOtherGoroutinesRunWhileTheListenerEmptiesItsBacklog(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	l := Limit(backlog{}, Limits{Served: 1, PerAddress: 1})
	var heartbeat atomic.Bool
	go heartbeat.Store(true)
	for range 100 {
		c, err := l.Accept()
		require.NoError(t, err)
		require.NoError(t, c.Close())
	}
	require.True(t, heartbeat.Load())
}
