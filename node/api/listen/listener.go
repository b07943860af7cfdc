package listen

import (
	"container/list"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/internal/limit/unauthenticated"
	"penstock/node/config"
)

// The node accepts crowdedConnections above the limit, to serve health and metrics and return 429 to the rest.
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
	unauthenticatedCPU *unauthenticated.Budget
	accepted           atomic.Uint64

	retired      atomic.Bool   // Retire closes the socket, which must not end the server
	acceptedLast chan struct{} // closed once Accept has noticed that
	done         chan struct{} // closed by Close

	mu struct {
		sync.Mutex
		limits Limits
		open   int
		from   map[string]int
		conns  map[*limitedConn]struct{}
		// Both hold *limitedConn, oldest first. A connection that is serving a write is in neither.
		idle   *list.List            // never authenticated, and without a request
		spare  map[string]*list.List // by client name: the others that are idle or serving a read
		closed bool
		freed  *sync.Cond
	}
}

// Limit wraps l. The server needs ConnContext and Handler as well.
func Limit(l net.Listener, limits Limits) *Listener {
	shortenAcceptQueue(l)

	c := &Listener{Listener: l, unauthenticatedCPU: unauthenticated.NewBudget(runtime.GOMAXPROCS(0))}
	c.acceptedLast = make(chan struct{})
	c.done = make(chan struct{})

	c.mu.limits = limits
	c.mu.conns = map[*limitedConn]struct{}{}
	c.mu.from = map[string]int{}
	c.mu.idle = list.New()
	c.mu.spare = map[string]*list.List{}
	c.mu.freed = sync.NewCond(&c.mu)
	return c
}

// Beside wraps the listener of another port. It has its own connections, but its unauthenticated callers share the CPU
// with those of l.
func (l *Listener) Beside(other net.Listener, limits Limits) *Listener {
	beside := Limit(other, limits)
	beside.unauthenticatedCPU = l.unauthenticatedCPU
	return beside
}

// Charged returns the CPU time that unauthenticated callers have paid for.
func (l *Listener) Charged() time.Duration { return l.unauthenticatedCPU.Charged() }

// Metrics returns the metrics of the unauthenticated callers' quota of the CPU.
func (l *Listener) Metrics() []prometheus.Collector {
	return []prometheus.Collector{
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "penstock_node_unauthenticated_wait_seconds_total",
			Help: "Time that connections have waited for the CPU quota of unauthenticated callers. It rises fast during a flood.",
		}, func() float64 { return l.unauthenticatedCPU.Waited().Seconds() }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "penstock_node_unauthenticated_charged_seconds_total",
			Help: "CPU time that unauthenticated callers have paid for, at fixed prices. Their quota is an eighth of the cores.",
		}, func() float64 { return l.Charged().Seconds() }),
	}
}

// resize changes the limits for new connections.
func (l *Listener) resize(limits Limits) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.limits = limits
	l.mu.freed.Broadcast()
}

// After acceptBatch connections, Accept lets the node's other goroutines run. Each connection starts a goroutine, and
// Raft's heartbeats would otherwise wait behind a whole backlog of them.
const acceptBatch = 16

// Accept implements net.Listener. It blocks while no connection fits, and from Retire until Close.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		if l.accepted.Add(1)%acceptBatch == 0 {
			runtime.Gosched()
		}
		if !l.waitForSlot() {
			return nil, net.ErrClosed
		}

		c, err := l.Listener.Accept()
		if err != nil && l.retired.Load() {
			// An error would stop the server, and with it the TLS handshakes of the connections that it already has.
			close(l.acceptedLast)
			<-l.done
		}
		if err != nil {
			return nil, err
		}
		if limited := l.admit(c); limited != nil {
			return limited, nil
		}
		_ = c.Close() // its address is at the limit, or only the loopback reserve is left
	}
}

// waitForSlot waits until another connection fits, and returns false if the listener was closed. Only Accept adds
// connections, so nothing can take the free slot meanwhile.
func (l *Listener) waitForSlot() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.mu.closed && l.mu.open >= l.mu.limits.Served+l.mu.limits.Crowded+l.mu.limits.Local && l.victimLocked() == nil {
		l.mu.freed.Wait()
	}
	return !l.mu.closed
}

// admit registers a new connection, evicting others if necessary. It returns nil if the connection does not fit.
func (l *Listener) admit(c net.Conn) *limitedConn {
	address := unauthenticated.Address(c.RemoteAddr().String())
	for old := l.evictFor(address); old != nil; old = l.evictFor(address) {
		_ = old.Close()
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	maxOpen := l.mu.limits.Served + l.mu.limits.Crowded
	if unauthenticated.IsLoopback(address) {
		maxOpen += l.mu.limits.Local
	}
	if l.mu.from[address] >= l.mu.limits.PerAddress || (l.mu.limits.Local > 0 && l.mu.open >= maxOpen) {
		return nil
	}

	l.mu.from[address]++
	l.mu.open++
	limited := &limitedConn{
		Conn:    c,
		of:      l,
		address: address,
		account: l.unauthenticatedCPU.Open(address),
		crowded: l.mu.open > l.mu.limits.Served,
		opened:  time.Now(),
	}
	l.mu.conns[limited] = struct{}{}
	l.listLocked(limited, false)
	return limited
}

// evictFor returns a connection to close so that a new one from address fits, or nil.
func (l *Listener) evictFor(address string) *limitedConn {
	l.mu.Lock()
	defer l.mu.Unlock()

	// An address that may have all connections is a load balancer, whose clients must not lock each other out.
	addressFull := l.mu.from[address] >= l.mu.limits.PerAddress && l.mu.limits.PerAddress < l.mu.limits.Served
	if l.mu.open < l.mu.limits.Served || addressFull {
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

// victimLocked chooses the connection to close at the limit. Unauthenticated idle connections go first. But every new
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

// leave removes a connection from the listener's counts, and wakes those that wait for a free slot.
func (l *Listener) leave(c *limitedConn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.unlistLocked(c)
	c.gone = true
	if c.cancel != nil {
		c.cancel()
	}

	delete(l.mu.conns, c)
	l.mu.open--
	l.mu.from[c.address]--
	if l.mu.from[c.address] == 0 {
		delete(l.mu.from, c.address)
	}
	l.mu.freed.Broadcast()
}

// Close implements net.Listener.
func (l *Listener) Close() error {
	l.mu.Lock()
	if !l.mu.closed {
		close(l.done)
	}
	l.mu.closed = true
	l.mu.freed.Broadcast()
	l.mu.Unlock()

	if l.retired.Load() {
		return nil
	}
	return l.Listener.Close()
}
