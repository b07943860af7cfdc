package listen

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"penstock/internal/limit/unauthenticated"
	"penstock/node/api"
)

// limitedConn is a connection whose input is charged to a CPU account. It frees its slot when it is closed.
type limitedConn struct {
	net.Conn
	of      *Listener
	address string // see unauthenticated.Address
	account *unauthenticated.Account
	crowded bool
	opened  time.Time
	once    sync.Once

	// A request is pipelined unless the connection had to read it from the network after the previous one.
	received atomic.Bool // input has arrived since the last request ended
	ahead    bool        // input was waiting when the last request ended; only the connection's goroutine uses it

	// activeAt is when the last request ended or the next began to arrive, as the time since opened.
	activeAt atomic.Int64

	// Guarded by of.mu. Only the connection's own goroutine writes client, so it may read it without the lock.
	client  string // the first actor that authenticated on this connection
	list    *list.List
	element *list.Element
	cancel  context.CancelFunc // ends the running request
	gone    bool

	used          bool // it has had a request
	servesWebhook bool // its latest request is for an inbound URL
	servedWebhook bool // any of them was
}

// Read implements net.Conn. It may wait for the connection's turn beyond the read deadline.
func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if errors.Is(err, syscall.ECONNRESET) {
		_ = c.Close()
	}
	if n == 0 {
		return 0, err
	}

	if !c.received.Load() {
		c.noteActivity()
		c.received.Store(true)
	}
	if err := c.account.Received(p[:n]); err != nil {
		_ = c.Close()
		return 0, err
	}
	return n, err
}

func (c *limitedConn) noteActivity() { c.activeAt.Store(int64(time.Since(c.opened))) }

// inputWaits reports whether the kernel has bytes that the connection has not read.
func (c *limitedConn) inputWaits() (waits bool) {
	socket, ok := c.Conn.(syscall.Conn)
	if !ok {
		return false
	}

	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
			n, _, _ := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) // Go's sockets do not block
			waits = n > 0
		})
	}
	return waits
}

// beginRequest protects the connection from eviction, unless the request is safe to retry: a read, or a login, whose
// body any unauthenticated caller may send slowly.
//
// The request's context ends with the connection. The context of net/http does not: it misses the end if the client has
// pipelined another request, and it ends early if the client closes only its sending side.
func (c *limitedConn) beginRequest(r *http.Request, clientName func(*http.Request) string) *http.Request {
	client := c.client
	if client == "" {
		client = clientName(r)
	}

	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	c.of.mu.Lock()
	defer c.of.mu.Unlock()

	c.of.unlistLocked(c)
	c.client = client
	if r.Method == http.MethodGet || r.Method == http.MethodHead || r.URL.Path == "/console/login" {
		c.of.listLocked(c, true)
	}

	c.used = true
	c.servesWebhook = api.IsInbound(r)
	c.servedWebhook = c.servedWebhook || c.servesWebhook

	c.cancel = cancel
	if c.gone {
		cancel()
	}
	return r.WithContext(api.WithInputEnd(ctx, r.Context()))
}

func (c *limitedConn) endRequest() {
	c.account.End()
	c.ahead = c.inputWaits()
	c.received.Store(false)
	c.noteActivity()

	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.cancel()
	c.cancel = nil
	c.of.unlistLocked(c)
	c.of.listLocked(c, false)
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	err := c.Conn.Close()
	c.once.Do(func() {
		c.account.Close()
		c.of.leave(c)
	})
	return err
}

// CloseWrite lets the server end a response without a reset while the client still sends.
func (c *limitedConn) CloseWrite() error { return closeWrite(c.Conn) }

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

type connKey struct{}

// ConnContext lets the requests of a connection find it.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	if limited, ok := c.(*limitedConn); ok {
		return context.WithValue(unauthenticated.With(ctx, limited.account), connKey{}, limited)
	}
	return ctx
}

// Handler tracks the requests on each connection. On connections above the limit it serves only health and
// metrics requests. clientName returns "" for a request that is not authenticated. A request counts as unauthenticated
// unless next calls unauthenticated.MarkAuthenticated.
func Handler(next http.Handler, clientName func(*http.Request) string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, ok := r.Context().Value(connKey{}).(*limitedConn)
		if !ok {
			next.ServeHTTP(w, r)
			return
		}

		pipelined := c.ahead || !c.received.Load()
		if c.account.Begin(pipelined) != nil || c.account.Parse(punctuation(r)) != nil {
			api.RejectConnection(w, r)
			return
		}

		r = c.beginRequest(r, clientName)
		defer c.endRequest()

		monitoring := r.URL.Path == "/healthz" || r.URL.Path == "/readyz" || r.URL.Path == "/metrics"
		if c.crowded && !monitoring {
			api.RejectConnection(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// Evictable implements api.SQSConfig.Evictable. All requests to that port are POSTs, so its handler says which ones may
// be interrupted. client is "" until the request has proved a credential. Only the request's goroutine may call it.
func Evictable(ctx context.Context, client string, may bool) {
	c, ok := ctx.Value(connKey{}).(*limitedConn)
	if !ok {
		return
	}

	c.of.mu.Lock()
	defer c.of.mu.Unlock()

	c.of.unlistLocked(c)
	c.client = cmp.Or(c.client, client)
	if may {
		c.of.listLocked(c, true)
	}
}
