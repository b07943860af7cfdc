package peer

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"penstock/cluster/gossip"
	"penstock/internal/certs"
)

const (
	headerDeadline = 3 * time.Second // for the TLS handshake, the header and the proofs together
	DialTimeout    = time.Second     // for the TCP connection
)

// noKeepAlive turns off TCP's keep-alive, because pulses do its job (pulse.go).
const noKeepAlive = -1

// Policy is the caller's part in admitting connections.
type Policy struct {
	// Allowed checks a header before this side proves its gossip key.
	Allowed func(Header) error
	// Rejected reports a connection that points to a misconfigured node. reason is "key", "tls" or "version", and
	// why is a sentence for the operator. Anyone who reaches the port can cause calls. It may be nil.
	Rejected func(reason, why string)
}

// Listener accepts connections on one port. Each connection gets a goroutine, which authenticates it and then
// runs the handler of its kind. The connection is closed when the handler returns. A Listener is safe for
// concurrent use.
type Listener struct {
	policy   Policy
	endpoint *Endpoint
	port     *certs.Port
	ln       net.Listener
	logger   *slog.Logger
	wg       sync.WaitGroup

	mu struct {
		sync.Mutex
		closed   bool
		conns    *connTable
		handlers map[Kind]func(net.Conn, Header)
	}
}

// ListenError means that the node cannot listen on one of its addresses.
type ListenError struct {
	Port string // raft or gossip
	Addr string
	Err  error
}

func (e *ListenError) Error() string {
	return fmt.Sprintf("%s: listen on %s: %v", e.Port, e.Addr, e.Err)
}
func (e *ListenError) Unwrap() error { return e.Err }

// Listen opens the port named "raft" or "gossip". Every error is a *ListenError.
func (e *Endpoint) Listen(port, addr string, policy Policy) (*Listener, error) {
	cfg := net.ListenConfig{KeepAlive: noKeepAlive}
	ln, err := e.network.Listen(cfg, addr)
	if err != nil {
		return nil, &ListenError{Port: port, Addr: addr, Err: err}
	}
	if err := limitBacklog(ln); err != nil {
		return nil, &ListenError{Port: port, Addr: addr, Err: errors.Join(err, ln.Close())}
	}

	l := &Listener{ln: ln, policy: policy, endpoint: e, port: e.tls.Raft, logger: e.logger}
	if port == "gossip" {
		l.port = e.tls.Gossip
	}
	l.mu.conns = newConnTable()
	l.mu.handlers = map[Kind]func(net.Conn, Header){}

	l.wg.Go(l.run)
	return l, nil
}

// Handle sets the handler for one kind of connection. Connections without a handler are closed.
func (l *Listener) Handle(kind Kind, fn func(net.Conn, Header)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.handlers[kind] = fn
}

// Addr returns the bound address.
func (l *Listener) Addr() *net.TCPAddr { return l.ln.Addr().(*net.TCPAddr) }

func (l *Listener) run() {
	pause := 5 * time.Millisecond
	accepts := rate.NewLimiter(acceptsPerSecond, acceptBurst)

	for {
		time.Sleep(accepts.Reserve().Delay())
		conn, err := l.ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			// The process is probably out of file descriptors, so back off.
			l.logger.Warn("accept a peer connection", "error", err)
			time.Sleep(pause)
			pause = min(2*pause, time.Second)
			continue
		}
		pause = 5 * time.Millisecond

		l.mu.Lock()
		if l.mu.closed {
			conn.Close()
		} else {
			p := l.mu.conns.add(conn)
			l.wg.Go(func() { l.serve(p) })
		}
		l.mu.Unlock()
	}
}

// serve performs the handshake on an incoming connection, runs the handler for its kind, and then closes it.
func (l *Listener) serve(p *inbound) {
	defer func() {
		p.conn.Close()
		l.mu.Lock()
		defer l.mu.Unlock()
		l.mu.conns.remove(p)
	}()

	conn, h, err := l.endpoint.accept(p.conn, l.port, l.policy.Allowed)
	if err != nil {
		l.report(p.conn.RemoteAddr(), err)
		l.logger.Debug("peer connection rejected", "remote", p.conn.RemoteAddr().String(), "from", h.From, "error", err)
		return
	}
	defer conn.Close()

	l.mu.Lock()
	admitted := l.mu.conns.promote(p, h.From)
	fn := l.mu.handlers[h.Kind]
	l.mu.Unlock()

	if admitted && fn != nil {
		fn(conn, h)
	}
}

// report passes on the rejections that an operator can act on.
func (l *Listener) report(remote net.Addr, err error) {
	rejected := l.policy.Rejected
	if rejected == nil {
		return
	}

	switch {
	case errors.Is(err, ErrVersion):
		rejected("version", fmt.Sprintf("%s runs another version of Penstock that this node cannot talk to (%v): "+
			"the two cannot be in one cluster (docs/operate/upgrade.md)", remote, err))
	case errors.Is(err, gossip.ErrKey):
		rejected("key", fmt.Sprintf("a connection from %s proved no gossip key of this node: "+
			"cluster.gossip_keys must be the same on all nodes", remote))
	case errors.Is(err, certs.ErrPlaintext), errors.Is(err, certs.ErrCertificate):
		rejected("tls", fmt.Sprintf("connection from %s: %.500v (docs/operate/tls.md)", remote, err))
	}
}

// Drop closes the connections of one peer.
func (l *Listener) Drop(peer string) { l.closeIf(func(p *inbound) bool { return p.peer == peer }) }

func (l *Listener) closeIf(chosen func(*inbound) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.conns.all() {
		if chosen(p) {
			p.conn.Close()
		}
	}
}

// Close ends every connection and waits for their goroutines.
func (l *Listener) Close() error {
	err := l.ln.Close()

	l.mu.Lock()
	l.mu.closed = true
	l.mu.Unlock()

	l.closeIf(func(*inbound) bool { return true })
	l.wg.Wait()
	return err
}
