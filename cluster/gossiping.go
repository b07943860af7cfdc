package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"

	"penstock/cluster/gossip"
	"penstock/cluster/peer"
	"penstock/cluster/uid"
	"penstock/internal/loop"
)

// gossiper runs gossip once the node has a cluster. Gossip only gives hints: addresses to say hello to, and
// the health of peers.
type gossiper struct {
	*base
	net     *network
	running atomic.Pointer[gossip.Gossip] // nil until the node has a cluster
	news    chan struct{}                 // wakes the joiner
}

func (s *gossiper) serve(conn net.Conn, _ peer.Header) {
	if g := s.running.Load(); g != nil {
		g.Serve(conn)
	}
}

// round starts gossip once the node has a cluster. It then joins the peers that responded but are not in gossip.
func (s *gossiper) round(responses []helloResponse) {
	if s.net.gossipPort == nil || !s.net.keys.Sealed() || s.replica.ClusterID().IsZero() {
		return
	}

	g := s.running.Load()
	if g == nil {
		var err error
		g, err = s.start(responses)
		if errors.Is(err, errNoRouteYet) {
			return
		}
		if err != nil {
			s.logger.Warn("gossip failed to start; health and discovery use only hellos and reports", "error", err)
			return
		}
	}

	var addrs []string
	for _, resp := range responses {
		if resp.err != nil || resp.Self.ID == s.cfg.NodeID || resp.ClusterID.IsZero() {
			continue
		}
		if n, ok := g.Node(resp.Self.ID); !ok || n.State != gossip.Alive || n.Incarnation < resp.Self.Incarnation {
			addrs = append(addrs, resp.remote)
		}
	}

	if err := g.Join(addrs); err != nil {
		s.logger.Debug("join gossip", "addresses", addrs, "error", err)
	}
}

func (s *gossiper) start(responses []helloResponse) (*gossip.Gossip, error) {
	advertised, err := s.advertise(responses)
	if err != nil {
		return nil, err
	}

	// A failed attempt closes the socket, so it may have to be reopened.
	if s.net.packets == nil {
		packets, err := s.cfg.Network.ListenPacket(s.net.gossipPort.Addr().String())
		if err != nil {
			return nil, err
		}
		s.net.packets = packets
	}

	self := s.net.self()
	cluster := s.replica.ClusterID()
	packets := s.net.packets
	s.net.packets = nil

	g, err := gossip.Start(gossip.Config{
		Self: gossip.Meta{
			ID:          self.ID,
			Directory:   self.Directory.Shown(),
			Incarnation: self.Incarnation,
			Cluster:     cluster,
			Raft:        self.Raft,
			HTTP:        self.HTTP,
			Version:     s.cfg.Version,
			FeatureMin:  s.cfg.FeatureMin,
			FeatureMax:  s.cfg.FeatureMax,
		},
		Label:   s.cfg.Name + "/" + cluster.String(),
		Keys:    s.net.keys,
		Packets: packets,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return s.net.endpoint.Dial(ctx, addr, peer.Header{Kind: peer.KindGossip, Cluster: cluster, From: s.cfg.NodeID})
		},
		Advertise: func() (netip.AddrPort, error) { return advertised, nil },
		Allow:     s.allow,
		Confirmed: s.confirmed,
		Logger:    s.logger,
		Changed:   func() { loop.Poke(s.news) },
	})
	if err != nil {
		return nil, err
	}

	s.running.Store(g)
	return g, nil
}

// leave ends gossip, if it runs. The join loop may be about to start it.
func (s *gossiper) leave() {
	if g := s.running.Swap(nil); g != nil {
		if err := g.Close(); err != nil {
			s.logger.Debug("stop gossip", "error", err)
		}
	}
}

// stop releases the socket. Call it after the joiner has ended.
func (s *gossiper) stop() {
	s.leave()
	if s.net.packets != nil {
		s.net.packets.Close()
	}
}

// advertise resolves the advertised address.
func (s *gossiper) advertise(responses []helloResponse) (netip.AddrPort, error) {
	host, text, err := net.SplitHostPort(s.net.gossipAddr)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("port of %s: %w", s.net.gossipAddr, err)
	}

	if ip, err := netip.ParseAddr(host); err == nil {
		return netip.AddrPortFrom(ip, uint16(port)), nil
	}

	ctx, cancel := context.WithTimeout(s.life.ctx, helloTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("resolve the advertised gossip address: %w", err)
	}

	bound := s.net.gossipPort.Addr().AddrPort().Addr()
	ip, err := reachableIP(found, bound, s.cfg.NodeID, responses)
	return netip.AddrPortFrom(ip, uint16(port)), err
}

var errNoRouteYet = errors.New("this node's address is unknown until a peer responds")

// reachableIP chooses the address at which peers can reach this node, given those that its own name resolves to. It
// prefers the IP family of the listener.
func reachableIP(resolved []netip.Addr, bound netip.Addr, self string, responses []helloResponse) (netip.Addr, error) {
	ip := resolved[0].Unmap()
	sameFamily := func(ip netip.Addr) bool { return ip.Unmap().Is4() == bound.Is4() }
	if i := slices.IndexFunc(resolved, sameFamily); i >= 0 {
		ip = resolved[i].Unmap()
	}

	if !ip.IsLoopback() {
		return ip, nil
	}

	// Debian and cloud-init map a machine's own name to 127.0.1.1, which is not what that name means to its peers.
	if !bound.IsUnspecified() {
		return bound.Unmap(), nil
	}

	// Use the address from which this node reaches them. That is a loopback address only if all are on this machine.
	var source netip.Addr
	for _, resp := range responses {
		fromPeer := resp.err == nil && resp.Self.ID != self
		if fromPeer && (!source.IsValid() || source.IsLoopback()) {
			source = resp.local
		}
	}
	if !source.IsValid() {
		return netip.Addr{}, errNoRouteYet
	}
	return source, nil
}

// hints returns the gossip addresses of new or restarted nodes. A hello then confirms their identity.
func (s *gossiper) hints() []string {
	g := s.running.Load()
	if g == nil {
		return nil
	}

	var addrs []string
	for _, n := range g.Nodes() {
		if n.ID == s.cfg.NodeID || n.State != gossip.Alive {
			continue
		}
		if p, ok := s.replica.Peers.Get(n.ID); !ok || p.Directory.IsZero() || p.Incarnation < n.Incarnation {
			addrs = append(addrs, n.Addr)
		}
	}
	return addrs
}

var errStaleIncarnation = errors.New("an earlier start of a node")

// allow rejects gossip that contradicts first-hand knowledge. memberlist calls it under its lock.
func (s *gossiper) allow(m gossip.Meta) error {
	known, ok := s.replica.Peers.Get(m.ID)
	switch {
	case m.Cluster != s.replica.ClusterID():
		return s.net.reject("foreign", m.ID, fmt.Sprintf("node %s gossips for cluster %s", m.ID, uid.ID(m.Cluster)))
	case s.net.isRemoved(m.ID):
		return errRemovedPeer(m.ID)
	case s.replica.Certified: // a name may move to another directory, so only the incarnation counts
		if m.ID == s.cfg.NodeID || (ok && known.Incarnation > m.Incarnation) {
			return errStaleIncarnation
		}
	case m.ID == s.cfg.NodeID && m.Directory != s.replica.Identity.Get().Directory.Shown():
		return s.net.reject("conflict", m.ID, "another node gossips with this node's id and a different data directory; its Raft address is "+m.Raft)
	case m.ID == s.cfg.NodeID:
		return errStaleIncarnation
	case ok && known.Member && !known.Directory.IsZero() && known.Directory.Shown() != m.Directory:
		return s.net.reject("conflict", m.ID, fmt.Sprintf("a node gossips with the id %s and an unknown data directory; its Raft address is %s", m.ID, m.Raft))
	case ok && known.Directory.Shown() == m.Directory && known.Incarnation > m.Incarnation:
		return errStaleIncarnation
	}
	return nil
}

// confirmed reports whether the peer store has the same incarnation and data directory for the node as gossip does.
func (s *gossiper) confirmed(m gossip.Meta) bool {
	known, ok := s.replica.Peers.Get(m.ID)
	return ok && known.Incarnation == m.Incarnation && known.Directory.Shown() == m.Directory
}

func (s *gossiper) node(id string) (gossip.Node, bool) {
	g := s.running.Load()
	if g == nil {
		return gossip.Node{}, false
	}
	return g.Node(id)
}

// count updates the gauge of gossip nodes by state.
func (s *gossiper) count() {
	counts := map[gossip.State]int{gossip.Alive: 0, gossip.Dead: 0, gossip.Left: 0}
	if g := s.running.Load(); g != nil {
		for _, n := range g.Nodes() {
			counts[n.State]++
		}
	}

	for state, n := range counts {
		s.metrics.gossipNodes.WithLabelValues(string(state)).Set(float64(n))
	}
}
