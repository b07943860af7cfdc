package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"penstock/internal/limit/semaphore"
	"penstock/internal/limit/unauthenticated"
)

// Mode says whether a port uses TLS.
type Mode string

// The modes, in the order in which a running cluster passes through them.
const (
	Off     Mode = "off"     // plaintext only
	Accept  Mode = "accept"  // TLS and plaintext; protects nothing, because an attacker can choose plaintext
	Require Mode = "require" // TLS only
)

// ErrPlaintext means that the other side does not speak TLS.
var ErrPlaintext = errors.New("the other side does not use TLS")

// recordHandshake is the first byte of every TLS connection. No HTTP request or peer header starts with it.
const recordHandshake = 0x16

// Port runs the handshakes of one port. It is safe for concurrent use.
type Port struct {
	mode      Mode
	store     *Store
	cpu       *semaphore.Fair
	plaintext atomic.Uint64
	failed    atomic.Pointer[func(remote string)]
}

// NewPort returns a port that uses the store's credentials. The store may be nil if the mode is Off.
// Incoming handshakes get half of the cores, and source addresses take turns.
func NewPort(mode Mode, store *Store) *Port {
	n := max(1, runtime.GOMAXPROCS(0)/2)
	return &Port{mode: mode, store: store, cpu: semaphore.NewFair(n, n)}
}

// Mode returns the port's mode. A nil port is Off.
func (p *Port) Mode() Mode {
	if p == nil {
		return Off
	}
	return p.mode
}

// Current returns the credentials for new connections. The mode must not be Off.
func (p *Port) Current() *Credentials { return p.store.Current() }

// Plaintext returns how many connections arrived without TLS in the modes Accept and Require.
func (p *Port) Plaintext() uint64 { return p.plaintext.Load() }

// OnFailedHandshake makes Serve call f with the address of each client whose handshake fails, or who sends plaintext
// that the mode rejects. A client that sends nothing, such as a health check, does not count. Nor does a web
// browser, whose handshakes keep failing after its user has accepted a certificate warning. f must not block.
func (p *Port) OnFailedHandshake(f func(remote string)) { p.failed.Store(&f) }

var errNoFirstByte = errors.New("read the first byte")

// AcceptNode runs the server side of a handshake between nodes, and leaves the deadline set on the connection.
// The session is nil for a plaintext connection that the mode allows. After an error the caller closes conn.
func (p *Port) AcceptNode(conn net.Conn, deadline time.Time) (net.Conn, *Session, error) {
	if p.Mode() == Off {
		return conn, nil, conn.SetDeadline(deadline)
	}

	var session *Session
	own := p.Current()
	cfg := own.nodeConfig(func(s tls.ConnectionState) (err error) {
		session, err = own.verifyNode(s.PeerCertificates, x509.ExtKeyUsageClientAuth, "")
		return err
	})

	conn, err := p.accept(&incoming{Conn: conn}, cfg, deadline)
	if err != nil {
		return nil, nil, err
	}
	return conn, session, nil
}

// DialNode runs the client side of a handshake with the node want, or with any node of the cluster if want is
// empty. The caller sets the deadline, and closes conn after an error. The mode must not be Off.
func (p *Port) DialNode(conn net.Conn, want string) (net.Conn, *Session, error) {
	var session *Session
	own := p.Current()
	secure := tls.Client(conn, own.nodeConfig(func(s tls.ConnectionState) (err error) {
		session, err = own.verifyNode(s.PeerCertificates, x509.ExtKeyUsageServerAuth, want)
		return err
	}))

	err := secure.Handshake()
	if session == nil && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) {
		// A node without TLS takes the handshake for a bad header, and hangs up.
		return nil, nil, fmt.Errorf("%w: it closed the connection during the handshake", ErrPlaintext)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("TLS handshake: %w", err)
	}
	return secure, session, nil
}

// accept chooses between TLS and plaintext by the first byte. For TLS it returns a *tls.Conn after the handshake.
func (p *Port) accept(in *incoming, cfg *tls.Config, deadline time.Time) (net.Conn, error) {
	in.SetDeadline(deadline)
	in.unread = make([]byte, 1)
	if _, err := io.ReadFull(in.Conn, in.unread); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoFirstByte, err)
	}

	if in.unread[0] != recordHandshake {
		p.plaintext.Add(1)
		if p.mode == Require {
			return nil, ErrPlaintext
		}
		return in, nil
	}

	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	in.budget = &budget{
		ctx:    ctx,
		cpu:    p.cpu,
		source: unauthenticated.Address(in.RemoteAddr().String()),
		bytes:  maxHandshakeBytes,
	}

	secure := tls.Server(in, cfg)
	err := secure.Handshake()
	in.budget.release()
	in.budget = nil
	if err != nil {
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}
	return secure, nil
}
