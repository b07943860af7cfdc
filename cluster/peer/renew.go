package peer

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"penstock/internal/certs"
	"penstock/internal/loop"
)

// Keys and certificates are checked when a connection opens, but a connection may last for months. Two rules make
// a rotation reach it:
//
//   - The dialler retires a connection when the credentials of either side have changed. A retired connection
//     finishes its requests and takes no new ones. Peers take turns, so a leader never reconnects to all at once.
//   - Either side closes a connection RevokeGrace after it has stopped trusting the other: the gossip key or the CA
//     was removed, or the certificate expired. This rule needs no cooperation from the other side.
const (
	// RevokeGrace is the time that requests in flight get on a connection that is no longer trusted.
	RevokeGrace   = 5 * time.Second
	renewInterval = 250 * time.Millisecond
)

// ErrRetired means that a request was not sent because its connection is retired. Send it on a new connection.
var ErrRetired = errors.New("the connection is being replaced")

// link is an authenticated connection, together with the credentials that it was opened with.
type link struct {
	net.Conn          // a *pulseConn once the handshake is over
	tcp      net.Conn // below TLS
	endpoint *Endpoint
	port     *certs.Port
	session  *certs.Session // nil without TLS

	peerKey []byte // the gossip key that the other side proved
	ownKey  []byte // the gossip key that this side dialled with
	to      string // the dialled node; empty for incoming connections and the short ones of gossip
	retired atomic.Bool

	// Guarded by endpoint.mu.
	superseded bool      // the peer has since presented another certificate
	distrusted time.Time // zero while the peer is trusted
}

func (l *link) Close() error {
	l.endpoint.mu.Lock()
	delete(l.endpoint.links, l)
	l.endpoint.mu.Unlock()
	return l.Conn.Close()
}

// Retired reports whether a connection from Dial should take no new requests, because it is being renewed or has
// ended.
func Retired(conn net.Conn) bool {
	l, ok := conn.(*link)
	return ok && (l.retired.Load() || l.Conn.(*pulseConn).ended())
}

// track registers a new connection. Its handshake is also how this node learns that a peer has a new certificate.
func (e *Endpoint) track(l *link) {
	e.mu.Lock()
	defer e.mu.Unlock()

	e.links[l] = struct{}{}
	if l.session == nil {
		return
	}

	e.expiries[l.session.Peer] = l.session.Chains[0][0].NotAfter
	for old := range e.links {
		if old.session != nil && old.to == l.session.Peer {
			old.superseded = !old.session.Chains[0][0].Equal(l.session.Chains[0][0])
		}
	}
}

// Renew applies changed gossip keys and certificates to the open connections, until the context ends.
func (e *Endpoint) Renew(ctx context.Context) {
	for range loop.Ticks(ctx, renewInterval) {
		e.renew(time.Now())
	}
}

func (e *Endpoint) renew(now time.Time) {
	if closed := e.closeDistrusted(now); closed > 0 {
		e.logger.Info("closed connections whose gossip key or certificate is no longer valid", "connections", closed)
	}
	if peer := e.retireOnePeer(); peer != "" {
		e.logger.Info("renewing connections because a gossip key or certificate changed", "peer", peer)
	}
}

func (e *Endpoint) closeDistrusted(now time.Time) (closed int) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for l := range e.links {
		switch {
		case e.keys.Holds(l.peerKey) && (l.session == nil || l.port.Current().Trusts(l.session.Chains, now)):
			l.distrusted = time.Time{}
		case l.distrusted.IsZero():
			l.distrusted = now
		case now.Sub(l.distrusted) >= RevokeGrace:
			delete(e.links, l)
			l.tcp.Close()
			closed++
		}
	}
	return closed
}

// retireOnePeer retires the outdated connections to one peer and returns its id, or "" if there are none.
func (e *Endpoint) retireOnePeer() (peer string) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for l := range e.links {
		if l.to == "" || l.retired.Load() || (peer != "" && l.to != peer) {
			continue
		}

		ownChanged := !bytes.Equal(l.ownKey, e.keys.First()) || (l.session != nil && l.session.Own != l.port.Current())
		if ownChanged || l.superseded || !l.distrusted.IsZero() {
			l.retired.Store(true)
			peer = l.to
		}
	}
	return peer
}
