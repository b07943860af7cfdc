package listen

import (
	"container/list"
	"context"
	"net"
	"net/http"
	"net/netip"
	"sync"

	"penstock/node/api"
	"penstock/node/config"
)

// The node accepts crowdedConnections above the limit, to serve health and metrics and answer 429 to the rest.
// Another localConnections are reserved for loopback, so that a local supervisor can always reach the node.
const (
	crowdedConnections = 256
	localConnections   = 16
)

// Limits bounds the open connections of a Listener.
type Limits struct {
	Served     int // connections that get full service
	Crowded    int // further ones, which get only health and metrics
	PerAddress int // of one address, or one IPv6 /64
	Local      int // further ones, for loopback only
}

// LimitsOf returns the limits of the HTTP port.
func LimitsOf(l config.Limits) Limits {
	return Limits{l.Connections, crowdedConnections, l.ConnectionsPerAddress, localConnections}
}

// Listener limits the connections of a listener, so that no client can lock others out. A connection from an
// address at its limit is closed at once. At the overall limit a new connection replaces an old one, which
// victimLocked chooses. It is safe for concurrent use.
type Listener struct {
	net.Listener

	mu struct {
		sync.Mutex
		limits Limits
		open   int
		from   map[netip.Prefix]int
		// Both hold *limitedConn, oldest first. A connection that is serving a write is in neither.
		idle   *list.List            // never authenticated, and without a request
		spare  map[string]*list.List // by client name: the others that are idle or serving a read
		closed bool
		freed  *sync.Cond
	}
}

// Limit wraps l. The server needs ConnContext and Handler as well.
func Limit(l net.Listener, limits Limits) *Listener {
	c := &Listener{Listener: l}
	c.mu.limits, c.mu.from, c.mu.idle = limits, map[netip.Prefix]int{}, list.New()
	c.mu.spare = map[string]*list.List{}
	c.mu.freed = sync.NewCond(&c.mu)
	return c
}

// resize changes the limits for new connections.
func (l *Listener) resize(limits Limits) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.limits = limits
	l.mu.freed.Broadcast()
}

// Accept implements net.Listener. It blocks while no connection fits.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		if !l.room() {
			return nil, net.ErrClosed
		}
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if limited := l.admit(c); limited != nil {
			return limited, nil
		}
		_ = c.Close() // its address is at the limit, or only the loopback reserve is left
	}
}

// room waits until another connection fits, and returns false if the listener was closed. Only Accept adds
// connections, so the room cannot be taken meanwhile.
func (l *Listener) room() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.mu.closed && l.mu.open >= l.mu.limits.Served+l.mu.limits.Crowded+l.mu.limits.Local && l.victimLocked() == nil {
		l.mu.freed.Wait()
	}
	return !l.mu.closed
}

// shareOf returns the unit of the per-address limit. For IPv6 it is the /64, because one host can use all of it.
func shareOf(a net.Addr) (share netip.Prefix, local bool) {
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.Prefix{}, false
	}
	ip := ap.Addr().Unmap()
	bits := ip.BitLen()
	if ip.Is6() && !ip.IsLoopback() {
		bits = 64
	}
	share, _ = ip.WithZone("").Prefix(bits)
	return share, ip.IsLoopback()
}

func (l *Listener) admit(c net.Conn) *limitedConn {
	share, local := shareOf(c.RemoteAddr())
	for old := l.evictFor(share); old != nil; old = l.evictFor(share) {
		_ = old.Close()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	most := l.mu.limits.Served + l.mu.limits.Crowded
	if local {
		most += l.mu.limits.Local
	}
	if l.mu.from[share] >= l.mu.limits.PerAddress || l.mu.limits.Local > 0 && l.mu.open >= most {
		return nil
	}
	l.mu.from[share]++
	l.mu.open++
	limited := &limitedConn{Conn: c, of: l, share: share, crowded: l.mu.open > l.mu.limits.Served}
	l.listLocked(limited, false)
	return limited
}

// evictFor returns a connection to close so that a new one from share fits, or nil.
func (l *Listener) evictFor(share netip.Prefix) *limitedConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.open < l.mu.limits.Served || l.mu.from[share] >= l.mu.limits.PerAddress {
		return nil
	}
	c := l.victimLocked()
	if c != nil {
		l.unlistLocked(c)
	}
	return c
}

// keptPerClient is the number of spare connections that a client can always keep.
const keptPerClient = 8

// victimLocked chooses the connection to close at the limit. Anonymous idle connections go first. But every new
// connection starts as one of them, so up to 1/16 of the limit may stay. Below that, the client with the most
// spare connections loses its oldest one.
func (l *Listener) victimLocked() *limitedConn {
	from := l.mu.idle
	if from.Len() <= l.mu.limits.Served/16 {
		for _, spare := range l.mu.spare {
			if spare.Len() > max(from.Len(), keptPerClient) {
				from = spare
			}
		}
	}
	if from.Len() == 0 {
		return nil
	}
	return from.Front().Value.(*limitedConn)
}

// listLocked makes c a candidate for eviction.
func (l *Listener) listLocked(c *limitedConn, reading bool) {
	if c.gone {
		return
	}
	c.list = l.mu.idle
	if reading || c.client != "" {
		if l.mu.spare[c.client] == nil {
			l.mu.spare[c.client] = list.New()
		}
		c.list = l.mu.spare[c.client]
	}
	c.element = c.list.PushBack(c)
	l.mu.freed.Broadcast()
}

func (l *Listener) unlistLocked(c *limitedConn) {
	if c.list == nil {
		return
	}
	c.list.Remove(c.element)
	if c.list != l.mu.idle && c.list.Len() == 0 {
		delete(l.mu.spare, c.client)
	}
	c.list, c.element = nil, nil
}

func (l *Listener) leave(c *limitedConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unlistLocked(c)
	c.gone = true
	if c.cancel != nil {
		c.cancel()
	}
	l.mu.open--
	if l.mu.from[c.share]--; l.mu.from[c.share] == 0 {
		delete(l.mu.from, c.share)
	}
	l.mu.freed.Broadcast()
}

// Close implements net.Listener.
func (l *Listener) Close() error {
	l.mu.Lock()
	l.mu.closed = true
	l.mu.freed.Broadcast()
	l.mu.Unlock()
	return l.Listener.Close()
}

// limitedConn frees its slot when it is closed.
type limitedConn struct {
	net.Conn
	of      *Listener
	share   netip.Prefix
	crowded bool
	once    sync.Once

	// Guarded by of.mu. Only the connection's own goroutine writes client, so it may read it without the lock.
	client  string // the first actor that authenticated on this connection
	list    *list.List
	element *list.Element
	cancel  context.CancelFunc // ends the running read
	gone    bool
}

// beginRequest protects the connection from eviction, unless the request is a read, which is safe to repeat.
func (c *limitedConn) beginRequest(r *http.Request, clientName func(*http.Request) string) *http.Request {
	client := c.client
	if client == "" {
		client = clientName(r)
	}
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.of.unlistLocked(c)
	c.client = client
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return r
	}
	c.of.listLocked(c, true)
	// net/http does not notice that the connection was closed if the client has pipelined another request.
	ctx, cancel := context.WithCancel(r.Context())
	if c.cancel = cancel; c.gone {
		cancel()
	}
	return r.WithContext(ctx)
}

func (c *limitedConn) endRequest() {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.cancel = nil // net/http cancels the parent context
	c.of.unlistLocked(c)
	c.of.listLocked(c, false)
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	err := c.Conn.Close()
	c.once.Do(func() { c.of.leave(c) })
	return err
}

// CloseWrite lets the server end an answer without a reset while the client still sends.
func (c *limitedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

type connKey struct{}

// ConnContext lets the requests of a connection find it.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	if limited, ok := c.(*limitedConn); ok {
		return context.WithValue(ctx, connKey{}, limited)
	}
	return ctx
}

// Handler tracks the requests on each connection. On connections above the limit it answers only health and
// metrics requests. clientName returns "" for a request that is not authenticated.
func Handler(next http.Handler, clientName func(*http.Request) string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, ok := r.Context().Value(connKey{}).(*limitedConn)
		if ok {
			r = c.beginRequest(r, clientName)
			defer c.endRequest()
		}
		if !ok || !c.crowded || r.URL.Path == "/healthz" || r.URL.Path == "/readyz" || r.URL.Path == "/metrics" {
			next.ServeHTTP(w, r)
			return
		}
		api.RefuseConnection(w)
	})
}
