package simnet

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"syscall"
	"time"
)

type listener struct {
	owner   *Process
	addr    netip.AddrPort
	backlog chan *conn
	closed  chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	n := l.owner.net
	n.mu.Lock()
	defer n.mu.Unlock()

	select {
	case <-l.closed:
		return net.ErrClosed
	default:
		close(l.closed)
	}

	if n.listeners[l.addr] == l {
		delete(n.listeners, l.addr)
	}

	for {
		select {
		case c := <-l.backlog:
			c.close(net.ErrClosed)
		default:
			return nil
		}
	}
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

// conn is one end of a TCP connection. The net's mutex guards it.
type conn struct {
	owner          *Process
	addr           netip.AddrPort
	peer           *conn
	in             *inbox
	writeDeadline  time.Time
	finished       bool // it has sent its last byte
	blackholed     bool // nothing that it sends arrives any more
	unacknowledged bool // it has sent something into the black hole
}

// link is the direction in which this end writes.
func (c *conn) link() link { return link{c.addr.Addr(), c.peer.addr.Addr()} }

func (c *conn) Read(p []byte) (int, error) {
	n, _, err := c.in.read(&c.owner.net.mu, p)
	if err != nil && err != io.EOF {
		err = &net.OpError{Op: "read", Net: "tcp", Err: err}
	}
	return n, err
}

func (c *conn) Write(p []byte) (_ int, err error) {
	c.owner.net.locked(func() {
		switch {
		case c.in.err != nil:
			err = c.in.err
		case expired(c.writeDeadline):
			err = errDeadline
		case c.finished || (c.peer.in.err != nil && c.in.ended()):
			err = syscall.EPIPE
		case len(p) > 0:
			c.send(bytes.Clone(p))
		}
	})
	if err != nil {
		return 0, &net.OpError{Op: "write", Net: "tcp", Err: err}
	}
	return len(p), nil
}

// send queues data for the peer. Nil data ends the stream.
func (c *conn) send(data []byte) {
	if c.blackholed {
		c.unacknowledged = true
		return
	}
	c.peer.in.append(message{data: data, at: c.owner.net.arrival(c.link())})
}

// blackhole loses all that this end sends from now on, and fails it when TCP would give up.
func (c *conn) blackhole() {
	n := c.owner.net
	c.blackholed = true
	c.unacknowledged = c.peer.in.holds()

	time.AfterFunc(keepAlive, func() {
		n.locked(func() {
			if !c.unacknowledged {
				c.fail(syscall.ETIMEDOUT)
			}
		})
	})
	time.AfterFunc(retransmitLimit, func() { n.locked(func() { c.fail(syscall.ETIMEDOUT) }) })
}

// CloseWrite ends the stream to the peer.
func (c *conn) CloseWrite() error {
	c.owner.net.locked(c.finish)
	return nil
}

func (c *conn) finish() {
	if !c.finished {
		c.finished = true
		c.send(nil)
	}
}

func (c *conn) Close() error {
	c.owner.net.locked(func() { c.close(net.ErrClosed) })
	return nil
}

// close notifies the peer, and makes later calls fail with err. A dead process sends nothing on a connection that has
// already failed.
func (c *conn) close(err error) {
	if _, open := c.owner.net.conns[c]; open || !c.owner.dead {
		c.finish()
	}
	c.fail(err)
}

// fail makes later calls fail, without notifying the peer.
func (c *conn) fail(err error) {
	c.in.fail(err)
	delete(c.owner.net.conns, c)
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.addr) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.peer.addr) }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetWriteDeadline(t)
	return c.SetReadDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.owner.net.locked(func() { c.in.setDeadline(t) })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.owner.net.locked(func() { c.writeDeadline = t })
	return nil
}

// packetConn is a UDP socket. Its reader must have space for a whole packet.
type packetConn struct {
	owner *Process
	addr  netip.AddrPort
	in    *inbox
}

func (c *packetConn) ReadFrom(p []byte) (int, net.Addr, error) {
	n, from, err := c.in.read(&c.owner.net.mu, p)
	return n, net.UDPAddrFromAddrPort(from), err
}

func (c *packetConn) WriteTo(p []byte, addr net.Addr) (int, error) {
	to, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return 0, err
	}

	n := c.owner.net
	n.mu.Lock()
	defer n.mu.Unlock()

	at := n.arrival(link{c.addr.Addr(), to.Addr()})
	if peer := n.packets[to]; peer != nil && !at.IsZero() && !c.owner.dead {
		peer.in.insert(message{data: bytes.Clone(p), at: at, from: c.addr})
	}
	return len(p), nil
}

func (c *packetConn) Close() error {
	n := c.owner.net
	n.mu.Lock()
	defer n.mu.Unlock()

	c.in.fail(net.ErrClosed)
	if n.packets[c.addr] == c {
		delete(n.packets, c.addr)
	}
	return nil
}

func (c *packetConn) LocalAddr() net.Addr              { return net.UDPAddrFromAddrPort(c.addr) }
func (c *packetConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *packetConn) SetWriteDeadline(time.Time) error { return nil }

func (c *packetConn) SetReadDeadline(t time.Time) error {
	c.owner.net.locked(func() { c.in.setDeadline(t) })
	return nil
}
