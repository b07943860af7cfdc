package certs

import (
	"context"
	"crypto/x509"
	"errors"
	"net"

	"penstock/internal/semaphore"
)

// maxHandshakeBytes leaves space for a long chain of RSA certificates. A usual client sends less than 4 KiB.
const maxHandshakeBytes = 32 << 10

var errHandshakeSize = errors.New("the client sent more than 32 KiB")

// incoming is an accepted connection, below TLS.
//
// A handshake costs CPU before the caller has proved anything, and hundreds at once would delay Raft's heartbeats.
// A limit on whole handshakes would not do, because a few stalled callers could then block the port. A handshake
// computes right after it has read, so incoming takes a CPU slot when a read returns, and releases the slot before
// the next read or write. No slot is held while the handshake waits for the network.
type incoming struct {
	net.Conn
	unread []byte       // the first byte, until Read has returned it
	budget *budget      // nil outside the handshake
	own    *Credentials // of the handshake; set on the HTTP port only

	chains [][]*x509.Certificate // the verified chains of an HTTP client's certificate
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
	bytes  int
	held   bool
}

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
	if err := b.cpu.Acquire(b.ctx, b.source); err != nil {
		return 0, err
	}
	b.held = true
	// This fails if the listener evicted the connection during the wait, and then saves the computation.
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
