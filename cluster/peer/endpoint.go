package peer

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"sync"
	"time"

	"penstock/cluster/gossip"
	"penstock/internal/certs"
	"penstock/internal/vnet"
)

// TLS holds the TLS side of the two ports between nodes. The zero value turns TLS off.
type TLS struct{ Raft, Gossip *certs.Port }

// Required reports whether every connection between nodes proves the other side's name with a certificate.
func (t TLS) Required() bool {
	return t.Raft.Mode() == certs.Require && t.Gossip.Mode() == certs.Require
}

// Endpoint is this node's end of all connections to other nodes. It authenticates them, and renews them when keys
// or certificates change (renew.go). It is safe for concurrent use.
type Endpoint struct {
	network vnet.Network
	keys    *gossip.Keyring
	tls     TLS
	logger  *slog.Logger

	mu    sync.Mutex
	links map[*link]struct{}

	// expiries holds the expiry time of the last certificate that each node has presented.
	expiries map[string]time.Time
	// warned holds the time of each recent warning about damaged data, by peer.
	warned map[string]time.Time
}

// NewEndpoint returns an endpoint. The caller runs Renew for as long as the endpoint is in use.
func NewEndpoint(network vnet.Network, keys *gossip.Keyring, tls TLS, logger *slog.Logger) *Endpoint {
	return &Endpoint{
		network:  network,
		keys:     keys,
		tls:      tls,
		logger:   logger,
		links:    map[*link]struct{}{},
		expiries: map[string]time.Time{},
		warned:   map[string]time.Time{},
	}
}

// Dial opens a connection on which both sides have proved a gossip key. With TLS, the other side has also
// presented the certificate of node h.To, or of any node of the cluster if h.To is empty.
//
// In the mode accept, Dial falls back to plaintext if the other side hangs up on the TLS handshake. It never falls
// back after a rejected certificate, so that the operator sees the mistake before switching to require.
func (e *Endpoint) Dial(ctx context.Context, addr string, h Header) (net.Conn, error) {
	port := e.tls.Raft
	if h.Kind == KindHello || h.Kind == KindGossip {
		port = e.tls.Gossip
	}

	conn, err := e.dial(ctx, addr, h, port)
	if port.Mode() == certs.Accept && errors.Is(err, certs.ErrPlaintext) {
		return e.dial(ctx, addr, h, nil)
	}
	return conn, err
}

func (e *Endpoint) dial(ctx context.Context, addr string, h Header, port *certs.Port) (net.Conn, error) {
	tcp, err := e.network.Dial(ctx, &net.Dialer{Timeout: DialTimeout, KeepAlive: noKeepAlive}, addr)
	if err != nil {
		return nil, err
	}

	l := &link{Conn: tcp, tcp: tcp, endpoint: e, port: port, to: NameOf(h.To), ownKey: e.keys.First()}
	err = bounded(ctx, tcp, func() (err error) {
		if port.Mode() != certs.Off {
			if l.Conn, l.session, err = port.DialNode(tcp, l.to); err != nil {
				return err
			}
		}
		l.peerKey, err = introduce(l, e.keys, h)
		return err
	})
	if err != nil {
		tcp.Close()
		e.noteIfExpired(l.to, err)
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}

	l.Conn = newPulseConn(l.Conn, tcp, func() { e.warnOfDamage(l.to, addr) })
	e.track(l)
	return l, nil
}

// damageWarningInterval is the shortest time between two warnings about damaged data from one peer.
const damageWarningInterval = time.Minute

// warnOfDamage logs a wrong checksum. peer is empty if this node has dialled a gossip port, which it knows only by its
// address.
func (e *Endpoint) warnOfDamage(peer, addr string) {
	peer = cmp.Or(peer, addr)

	e.mu.Lock()
	maps.DeleteFunc(e.warned, func(_ string, at time.Time) bool { return time.Since(at) >= damageWarningInterval })
	_, recently := e.warned[peer]
	if !recently {
		e.warned[peer] = time.Now()
	}
	e.mu.Unlock()

	if !recently {
		e.logger.Warn("closed a connection because data from another node failed its checksum; check the network between the two",
			"peer", peer, "remote", addr)
	}
}

// noteIfExpired remembers an expired certificate for which a dial to the node has failed.
func (e *Endpoint) noteIfExpired(node string, err error) {
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	if !ok || invalid.Reason != x509.Expired || node == "" {
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	e.expiries[node] = invalid.Cert.NotAfter
}

// CertificateExpiry returns when the last certificate that a node has presented expires, or zero if there was none.
func (e *Endpoint) CertificateExpiry(node string) time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.expiries[node]
}

// bounded runs a handshake until the context ends, for at most headerDeadline.
func bounded(ctx context.Context, conn net.Conn, handshake func() error) error {
	conn.SetDeadline(time.Now().Add(headerDeadline))
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	err := handshake()

	if !stop() {
		return fmt.Errorf("%w: %w", ErrSilent, context.Cause(ctx))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %w", ErrSilent, err)
	}

	conn.SetDeadline(time.Time{})
	return err
}

// accept authenticates an incoming connection within headerDeadline.
func (e *Endpoint) accept(tcp net.Conn, port *certs.Port, allowed func(Header) error) (l *link, h Header, err error) {
	l = &link{tcp: tcp, endpoint: e, port: port}
	if l.Conn, l.session, err = port.AcceptNode(tcp, time.Now().Add(headerDeadline)); err != nil {
		return nil, h, err
	}

	h, l.peerKey, err = receive(l, e.keys, func(h Header) error {
		if err := CheckName(l, h.From); err != nil {
			return err
		}
		return allowed(h)
	})
	if err != nil {
		return nil, h, err
	}

	tcp.SetDeadline(time.Time{})
	l.Conn = newPulseConn(l.Conn, tcp, func() { e.warnOfDamage(h.From, tcp.RemoteAddr().String()) })
	e.track(l)
	return l, h, nil
}

// CheckName returns certs.ErrCertificate if the other side of conn claims a node id that is not in its
// certificate. conn must come from an Endpoint. Without TLS every claim passes.
func CheckName(conn net.Conn, claimed string) error {
	if s := conn.(*link).session; s != nil && s.Peer != claimed {
		return fmt.Errorf("%w: it is for node %q, but its owner claims to be %q", certs.ErrCertificate, s.Peer, claimed)
	}
	return nil
}
