package peer

import (
	"net"
	"slices"

	"penstock/internal/limit/unauthenticated"
)

const (
	maxInbound    = 1024 // authenticated connections on one port
	maxPerPeer    = 64   // from one peer; one more closes its oldest, which is probably dead
	maxHandshakes = 256  // connections in their handshake
)

// connTable enforces the connection limits of one port. The listener's lock guards it.
type connTable struct {
	pending []*inbound // in their handshake, oldest first
	sources map[string]int
	peers   map[string][]*inbound // by name, oldest first
	proven  int
}

// inbound is one accepted connection.
type inbound struct {
	conn   net.Conn
	source string
	peer   string // empty during the handshake
}

func newConnTable() *connTable {
	return &connTable{sources: map[string]int{}, peers: map[string][]*inbound{}}
}

// add registers a new connection. If too many are in their handshake, it closes the oldest one from the
// busiest address. Real peers finish quickly, and one address cannot crowd out the others.
func (p *connTable) add(conn net.Conn) *inbound {
	n := &inbound{conn: conn, source: unauthenticated.Address(conn.RemoteAddr().String())}
	p.pending = append(p.pending, n)
	p.sources[n.source]++
	if len(p.pending) > maxHandshakes {
		busiest := p.pending[0].source
		for source, count := range p.sources {
			if count > p.sources[busiest] {
				busiest = source
			}
		}

		i := slices.IndexFunc(p.pending, func(s *inbound) bool { return s.source == busiest })
		p.pending[i].conn.Close()
		p.endHandshake(p.pending[i])
	}
	return n
}

// endHandshake removes a connection from the pending ones, if it is among them.
func (p *connTable) endHandshake(n *inbound) {
	i := slices.Index(p.pending, n)
	if i < 0 {
		return
	}

	p.pending = slices.Delete(p.pending, i, i+1)
	p.sources[n.source]--
	if p.sources[n.source] == 0 {
		delete(p.sources, n.source)
	}
}

// promote counts an authenticated connection against its peer. It returns false if the port is full, or if
// the connection was evicted in the meantime.
func (p *connTable) promote(n *inbound, peer string) bool {
	if !slices.Contains(p.pending, n) {
		return false
	}
	p.endHandshake(n)

	if conns := p.peers[peer]; len(conns) >= maxPerPeer {
		conns[0].conn.Close()
		p.remove(conns[0])
	}
	if p.proven >= maxInbound {
		return false
	}

	n.peer = peer
	p.peers[peer] = append(p.peers[peer], n)
	p.proven++
	return true
}

// remove forgets a connection. It may be called twice.
func (p *connTable) remove(n *inbound) {
	p.endHandshake(n)

	conns := p.peers[n.peer]
	i := slices.Index(conns, n)
	if i < 0 {
		return
	}

	p.proven--
	p.peers[n.peer] = slices.Delete(conns, i, i+1)
	if len(conns) == 1 {
		delete(p.peers, n.peer)
	}
}

// all returns every open connection.
func (p *connTable) all() []*inbound {
	out := slices.Clone(p.pending)
	for _, conns := range p.peers {
		out = append(out, conns...)
	}
	return out
}
