package node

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

// crowdedConnections are accepted past the limit. Each request on them but those for health and metrics is refused, in so many words. Past
// those come localConnections, for this machine alone: whoever watches the node from there must not take it for dead.
const (
	crowdedConnections = 256
	localConnections   = 16
)

// connLimits is how many connections are open at once: served, told that they are too many, of one address, and kept for loopback.
type connLimits struct{ most, extra, each, local int }

func connectionLimits(l config.Limits) connLimits {
	return connLimits{l.Connections, crowdedConnections, l.ConnectionsPerAddress, localConnections}
}

// connLimit bounds the connections of a listener. One that comes from an address with its share is closed at once, so that nobody
// alone keeps the others out, whoever it is: it is not known yet. When all places are taken the connection goes that has waited longest without
// a request, of those that have never shown a valid token: many addresses together keep nobody out either.
type connLimit struct {
	net.Listener

	mu struct {
		sync.Mutex
		limits connLimits
		open   int
		from   map[netip.Prefix]int
		// Both hold *limitedConn, oldest first. A connection that is serving a write is in neither.
		idle   *list.List            // never authenticated, and without a request
		spare  map[string]*list.List // by client name: the others that are idle or serving a read
		closed bool
		freed  *sync.Cond
	}
}

func limitConnections(l net.Listener, limits connLimits) *connLimit {
	c := &connLimit{Listener: l}
	c.mu.limits, c.mu.from, c.mu.idle = limits, map[netip.Prefix]int{}, list.New()
	c.mu.spare = map[string]*list.List{}
	c.mu.freed = sync.NewCond(&c.mu)
	return c
}

// resize changes the limits for connections that come; those that are open stay.
func (l *connLimit) resize(limits connLimits) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.limits = limits
	l.mu.freed.Broadcast()
}

// Accept implements net.Listener. It waits while there are too many.
func (l *connLimit) Accept() (net.Conn, error) {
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
		_ = c.Close() // its address has its share, or the places left are not for it
	}
}

// room waits until one more may be open; false when the listener was closed. Only Accept makes more, so the room stays.
func (l *connLimit) room() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.mu.closed && l.mu.open >= l.mu.limits.most+l.mu.limits.extra+l.mu.limits.local && l.victimLocked() == nil {
		l.mu.freed.Wait()
	}
	return !l.mu.closed
}

// shareOf is what has a share: an IPv4 address, or the network of an IPv6 one, of which anybody has as many addresses as it likes.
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

func (l *connLimit) admit(c net.Conn) *limitedConn {
	share, local := shareOf(c.RemoteAddr())
	for old := l.evictFor(share); old != nil; old = l.evictFor(share) {
		_ = old.Close()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	most := l.mu.limits.most + l.mu.limits.extra
	if local {
		most += l.mu.limits.local
	}
	if l.mu.from[share] >= l.mu.limits.each || l.mu.limits.local > 0 && l.mu.open >= most {
		return nil
	}
	l.mu.from[share]++
	l.mu.open++
	limited := &limitedConn{Conn: c, of: l, share: share, crowded: l.mu.open > l.mu.limits.most}
	l.listLocked(limited, false)
	return limited
}

// evictFor returns a connection to close so that a new one from share fits, or nil.
func (l *connLimit) evictFor(share netip.Prefix) *limitedConn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.open < l.mu.limits.most || l.mu.from[share] >= l.mu.limits.each {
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
func (l *connLimit) victimLocked() *limitedConn {
	from := l.mu.idle
	if from.Len() <= l.mu.limits.most/16 {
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
func (l *connLimit) listLocked(c *limitedConn, reading bool) {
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

func (l *connLimit) unlistLocked(c *limitedConn) {
	if c.list == nil {
		return
	}
	c.list.Remove(c.element)
	if c.list != l.mu.idle && c.list.Len() == 0 {
		delete(l.mu.spare, c.client)
	}
	c.list, c.element = nil, nil
}

func (l *connLimit) leave(c *limitedConn) {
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
func (l *connLimit) Close() error {
	l.mu.Lock()
	l.mu.closed = true
	l.mu.freed.Broadcast()
	l.mu.Unlock()
	return l.Listener.Close()
}

// limitedConn gives its place back when it is closed.
type limitedConn struct {
	net.Conn
	of      *connLimit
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

// connContext lets the requests of a connection find it.
func connContext(ctx context.Context, c net.Conn) context.Context {
	if limited, ok := c.(*limitedConn); ok {
		return context.WithValue(ctx, connKey{}, limited)
	}
	return ctx
}

// onConnection answers for next. It keeps the connections with a request, and those that have shown a valid token, from giving place to others; on one
// that is one too many it refuses what is not for health or metrics, and closes it.
func onConnection(next http.Handler, clientName func(*http.Request) string) http.Handler {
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
