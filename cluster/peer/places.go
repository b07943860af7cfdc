package peer

import (
	"net"
	"net/netip"
	"slices"

	"penstock/internal/certs"
)

const (
	maxInbound = 1024 // connections of peers at once on one port
	maxPerPeer = 64   // of them, those of one peer; one more ends its oldest, which is of before it lost power or was cut off, say
	maxSilent  = 256  // connections that have not proved a key yet; see wait
)

// places counts the connections of one port. It has no lock: the listener's guards it.
type places struct {
	silent  []*place // those that have proved no key yet, oldest first
	sources map[netip.Prefix]int
	peers   map[string][]*place // by name, oldest first
	proven  int
}

// place is one connection.
type place struct {
	conn   net.Conn
	source netip.Prefix
	peer   string // "" until it has proved a key
}

func newPlaces() *places {
	return &places{sources: map[netip.Prefix]int{}, peers: map[string][]*place{}}
}

// wait takes a new connection in. When there are too many that have proved nothing, the oldest one of the address that has the most of them ends: a peer proves
// its key at once, so whoever waits long is none, and nobody can take the places of other addresses.
func (p *places) wait(conn net.Conn) *place {
	n := &place{conn: conn, source: certs.Source(conn)}
	p.silent = append(p.silent, n)
	p.sources[n.source]++
	if len(p.silent) > maxSilent {
		most := p.silent[0].source
		for source, count := range p.sources {
			if count > p.sources[most] {
				most = source
			}
		}
		i := slices.IndexFunc(p.silent, func(s *place) bool { return s.source == most })
		p.silent[i].conn.Close()
		p.hush(p.silent[i])
	}
	return n
}

// hush takes a connection out of those that have proved nothing, if it is among them.
func (p *places) hush(n *place) {
	i := slices.Index(p.silent, n)
	if i < 0 {
		return
	}
	p.silent = slices.Delete(p.silent, i, i+1)
	if p.sources[n.source]--; p.sources[n.source] == 0 {
		delete(p.sources, n.source)
	}
}

// seat gives a connection that has proved a key its place among those of its peer; false when there is none, or it was ended meanwhile.
func (p *places) seat(n *place, peer string) bool {
	if !slices.Contains(p.silent, n) {
		return false
	}
	p.hush(n)
	if of := p.peers[peer]; len(of) >= maxPerPeer {
		of[0].conn.Close()
		p.leave(of[0])
	}
	if p.proven >= maxInbound {
		return false
	}
	n.peer = peer
	p.peers[peer] = append(p.peers[peer], n)
	p.proven++
	return true
}

// leave forgets a connection; a second time does nothing.
func (p *places) leave(n *place) {
	p.hush(n)
	of := p.peers[n.peer]
	i := slices.Index(of, n)
	if i < 0 {
		return
	}
	p.proven--
	if p.peers[n.peer] = slices.Delete(of, i, i+1); len(of) == 1 {
		delete(p.peers, n.peer)
	}
}

// all gives every connection that has not ended.
func (p *places) all() []*place {
	out := slices.Clone(p.silent)
	for _, of := range p.peers {
		out = append(out, of...)
	}
	return out
}
