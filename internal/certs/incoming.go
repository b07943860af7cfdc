package certs

import (
	"context"
	"crypto/x509"
	"errors"
	"net"

	"penstock/internal/limit/semaphore"
)

// maxHandshakeBytes leaves space for a long chain of RSA certificates. A usual client sends less than 4 KiB.
const maxHandshakeBytes = 32 << 10

var errHandshakeSize = errors.New("the client sent more than 32 KiB")

// incoming is an accepted connection, below TLS.
//
// A handshake costs CPU before the caller is authenticated, and hundreds at once would delay Raft's heartbeats. Limiting
// the number of handshakes would let a few stalled callers block the port. Instead, since a handshake computes right
// after it has read, incoming takes a CPU slot when a read returns and releases it before the next read or write. No
// slot is held while the handshake waits for the network.
type incoming struct {
	net.Conn
	unread []byte       // the first byte, until Read has returned it
	budget *budget      // nil outside the handshake
	own    *Credentials // the credentials used in the handshake; set on the HTTP port only

	chains [][]*x509.Certificate // the verified chains of an HTTP client's certificate

	browser bool // the hello of an HTTP client looks like that of a web browser
}

func (c *incoming) Read(p []byte) (int, error) {
	if len(c.unread) > 0 {
		n := copy(p, c.unread)
		c.unread = c.unread[n:]
		return n, nil
	}
	if c.budget != nil {
		return c.budget.read(c.Conn, p)
	}
	return c.Conn.Read(p)
}

func (c *incoming) Write(p []byte) (int, error) {
	if c.budget != nil {
		c.budget.release()
	}
	return c.Conn.Write(p)
}

// CloseWrite lets net/http finish a plaintext response without a reset while the client is still sending.
func (c *incoming) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// budget is the time, CPU and input that one handshake may use.
type budget struct {
	ctx    context.Context
	cpu    *semaphore.Fair
	source string
	bytes  int  // how much more input is allowed
	held   bool // whether the handshake holds a slot of cpu
}

// read reads handshake bytes within the budget. It releases its CPU slot while it waits for input, and holds one again
// after a successful read.
func (b *budget) read(conn net.Conn, p []byte) (int, error) {
	b.release()
	if b.bytes == 0 {
		return 0, errHandshakeSize
	}

	n, err := conn.Read(p[:min(len(p), b.bytes)])
	if err != nil {
		return 0, err
	}
	b.bytes -= n

	// The client that spoke last is the most likely to be still there.
	if err := b.cpu.AcquireNewestFirst(b.ctx, b.source); err != nil {
		return 0, err
	}
	b.held = true

	// Setting the deadline fails if the listener evicted the connection while we waited, which spares us the computation.
	deadline, _ := b.ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return 0, err
	}
	return n, nil
}

func (b *budget) release() {
	if b.held {
		b.held = false
		b.cpu.Release(b.source)
	}
}
