package webhook

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"penstock/emit/sink"
	"penstock/internal/vnet"
)

// copyBytes is the most that one write sends of a body.
const copyBytes = 128 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copyBytes]byte) }}

// conn is a connection to the destination, above TLS. net/http dials, reads and writes in goroutines of its own, so each
// of these needs its own recovery from a panic.
type conn struct {
	net.Conn
	responses *responseReader
	onPanic   sink.OnPanic
	readErr   error // of the latest Read
}

func newConn(c net.Conn, onPanic sink.OnPanic) *conn {
	return &conn{Conn: c, responses: newResponseReader(c), onPanic: onPanic}
}

// Read keeps failing after a panic, because the reader has lost its place, and net/http ignores an error while it peeks.
func (c *conn) Read(p []byte) (n int, err error) {
	if !errors.Is(c.readErr, sink.ErrPanicked) {
		n, c.readErr = c.read(p)
	}
	return n, c.readErr
}

func (c *conn) read(p []byte) (_ int, err error) {
	defer c.onPanic.Recover(&err)
	return c.responses.Read(p)
}

// ReadFrom sends a body in few writes. Without it, net/http allocates 32 KiB for each request and writes that much
// at a time.
func (c *conn) ReadFrom(r io.Reader) (_ int64, err error) {
	defer c.onPanic.Recover(&err)

	buffer := copyBuffers.Get().(*[copyBytes]byte)
	defer copyBuffers.Put(buffer)

	// Wrap the connection to hide its own ReadFrom, which would ignore the buffer.
	return io.CopyBuffer(struct{ io.Writer }{c.Conn}, r, buffer[:])
}

// dialer opens the connections of one sink.
type dialer struct {
	network vnet.Network
	*net.Dialer
	proxy       *Proxy // nil for direct connections
	forwards    bool   // the proxy gets the requests themselves, and opens no tunnel
	denyPrivate bool
	lookUp      func(ctx context.Context, network, host string) ([]netip.Addr, error)
	connections *atomic.Uint64 // how many it has opened
	onPanic     sink.OnPanic
}

// newDialer returns the dialer for a webhook's connections. DenyPrivate does not apply to the proxy's own address, because
// only the node's configuration can set it.
func newDialer(cfg Config, timeout time.Duration) dialer {
	d := dialer{
		network:     cmp.Or(cfg.Network, vnet.OS),
		Dialer:      &net.Dialer{Timeout: min(connectTimeout, timeout), KeepAlive: 15 * time.Second},
		proxy:       cfg.Proxy,
		denyPrivate: cfg.Webhook.DenyPrivate,
		lookUp:      net.DefaultResolver.LookupNetIP,
		forwards:    cfg.Proxy != nil && canBeForwarded(cfg.Webhook),
		connections: new(atomic.Uint64),
		onPanic:     cfg.OnPanic,
	}
	if d.denyPrivate && d.proxy == nil {
		d.Control = denyPrivate
	}
	return d
}

func (d dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	if d.forwards {
		return d.dialProxy(ctx)
	}
	if d.proxy != nil {
		return d.tunnel(ctx, address)
	}
	return d.network.Dial(ctx, d.Dialer, address)
}

// with returns a dial function for net/http, with TLS unless config is nil. net/http lets a dial outlive its
// request, so the dialer's timeout bounds the connection and its handshake together.
func (d dialer) with(config *tls.Config) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (_ net.Conn, err error) {
		defer d.onPanic.Recover(&err)

		ctx, cancel := context.WithTimeout(ctx, d.Timeout)
		defer cancel()

		c, err := d.dial(ctx, address)
		if err != nil {
			return nil, err
		}
		d.connections.Add(1)

		if config != nil {
			if c, err = d.handshake(ctx, c, config, address); err != nil {
				return nil, err
			}
		}
		return newConn(c, d.onPanic), nil
	}
}

// handshake closes tcp if it fails or panics.
func (d dialer) handshake(ctx context.Context, tcp net.Conn, config *tls.Config, address string) (net.Conn, error) {
	established := false
	defer func() {
		if !established {
			_ = tcp.Close()
		}
	}()

	config = config.Clone()
	config.ServerName, _, _ = net.SplitHostPort(address) // the dial has accepted the address

	c := tls.Client(tcp, config)
	err := c.HandshakeContext(ctx)
	if err == context.DeadlineExceeded {
		err = &net.OpError{Op: "dial", Net: "tcp", Err: fmt.Errorf("no TLS handshake within %s", d.Timeout)}
	}
	established = err == nil
	return c, err
}
