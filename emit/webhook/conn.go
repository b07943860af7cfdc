package webhook

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"sync"
)

// copyBytes is the most that one write sends of a body.
const copyBytes = 128 << 10

var copyBuffers = sync.Pool{New: func() any { return new([copyBytes]byte) }}

// conn is a connection to the destination, above TLS.
type conn struct {
	net.Conn
	answers *answerReader
}

func newConn(c net.Conn) conn { return conn{c, newAnswerReader(c)} }

func (c conn) Read(p []byte) (int, error) { return c.answers.Read(p) }

// ReadFrom sends a body in few writes. Without it, net/http allocates 32 KiB for each request and writes that much
// at a time.
func (c conn) ReadFrom(r io.Reader) (int64, error) {
	buffer := copyBuffers.Get().(*[copyBytes]byte)
	defer copyBuffers.Put(buffer)
	return io.CopyBuffer(struct{ io.Writer }{c.Conn}, r, buffer[:]) // hides the ReadFrom that would ignore the buffer
}

// dialWith returns a dial function for net/http, with TLS unless config is nil. net/http lets a dial outlive its
// request, so the dialer's timeout bounds the connection and its handshake together (B16).
func dialWith(dialer *net.Dialer, config *tls.Config) func(ctx context.Context, network, address string) (net.Conn, error) {
	dial := dialer.DialContext
	if config != nil {
		dial = (&tls.Dialer{NetDialer: dialer, Config: config}).DialContext
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err == context.DeadlineExceeded { // a dial wraps it
			err = &net.OpError{Op: "dial", Net: network, Err: fmt.Errorf("no TLS handshake within %s", dialer.Timeout)}
		}
		if err != nil {
			return nil, err
		}
		return newConn(c), nil
	}
}
