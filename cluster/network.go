package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster/gossip"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

// network owns the ports of a node and its connections to peers.
type network struct {
	*base
	keys       *gossip.Keyring
	endpoint   *peer.Endpoint
	server     *peer.Server
	client     *peer.Client
	rejections rejectionLog
	heard      heardMembers

	raftPort, gossipPort *peer.Listener // gossipPort is nil without a gossip address
	raftAddr, gossipAddr string         // as advertised
	packets              net.PacketConn // UDP on the gossip port, until gossip takes it over

	blocked atomic.Pointer[func(peer string) bool] // tests cut links here
}

func newNetwork(b *base) (*network, error) {
	keys, err := gossip.NewKeyring(b.cfg.GossipKeys)
	if err != nil {
		return nil, fmt.Errorf("gossip keys: %w", err)
	}

	n := &network{base: b, keys: keys, endpoint: peer.NewEndpoint(b.cfg.Network, keys, b.cfg.TLS, b.logger)}
	n.server = peer.NewServer(b.life.ctx, b.cfg.NodeID, n.admitPeer, b.cfg.QuotaOwners)
	n.client = peer.NewClient(n.dialPeer)
	return n, nil
}

func (n *network) listen() error {
	var err error
	if n.raftPort, err = n.endpoint.Listen("raft", n.cfg.RaftAddr, peer.Policy{Allowed: n.acceptPeer, Rejected: n.rejectUnauthenticated}); err != nil {
		return err
	}
	if n.raftAddr, err = n.advertised("raft", n.cfg.RaftAdvertise, n.raftPort); err != nil {
		return err
	}

	n.raftPort.Handle(peer.KindPeer, n.server.Serve)
	n.raftPort.Handle(peer.KindRaft, func(conn net.Conn, h peer.Header) {
		// The voter id may have changed during the handshake, but not after Raft has started.
		if in := n.view.instance(); in != nil && h.To == n.replica.VoterID() {
			in.stream.Serve(conn, h)
		}
	})

	if n.cfg.GossipAddr == "" {
		return nil
	}
	if err := n.listenGossip(); err != nil {
		return err
	}
	if n.gossipAddr, err = n.advertised("gossip", n.cfg.GossipAdvertise, n.gossipPort); err != nil {
		return err
	}
	return nil
}

// listenGossip opens the gossip port. TCP carries hellos and gossip streams, which are told apart by their header, and UDP
// on the same port number carries gossip packets.
func (n *network) listenGossip() error {
	for try := 0; ; try++ {
		l, err := n.endpoint.Listen("gossip", n.cfg.GossipAddr, peer.Policy{Allowed: n.acceptGossip, Rejected: n.rejectUnauthenticated})
		if err != nil {
			return err
		}

		packets, err := n.cfg.Network.ListenPacket(l.Addr().String())
		if err == nil {
			n.gossipPort = l
			n.packets = packets
			return nil
		}
		l.Close()

		// Port 0 picks a port that is free for TCP but may be taken for UDP, so it is worth retrying.
		if _, port, _ := net.SplitHostPort(n.cfg.GossipAddr); port != "0" || try == 10 {
			return &peer.ListenError{Port: "gossip", Addr: n.cfg.GossipAddr, Err: err}
		}
	}
}

// closePorts closes both ports and waits for the requests in progress.
func (n *network) closePorts() {
	for _, l := range []*peer.Listener{n.raftPort, n.gossipPort} {
		if l != nil {
			l.Close()
		}
	}
	n.server.Wait()
}

// self describes this node to its peers.
func (n *network) self() replica.Peer {
	id := n.replica.Identity.Get()
	return replica.Peer{
		ID:          id.NodeID,
		Directory:   id.Directory,
		Incarnation: id.Incarnation,
		Voter:       id.Voter,
		NewVoter:    id.NewVoter,
		FeatureMax:  n.cfg.FeatureMax,
		Raft:        n.raftAddr,
		Gossip:      n.gossipAddr,
		HTTP:        n.cfg.HTTPAdvertise,
	}
}

// advertised returns the address for peers to dial. The listener fills in a missing address or port.
func (n *network) advertised(what, configured string, l *peer.Listener) (string, error) {
	bound := l.Addr()
	if configured == "" {
		configured = bound.String()
	}

	host, port, err := net.SplitHostPort(configured)
	if err != nil {
		return "", fmt.Errorf("advertised %s address: %w", what, err)
	}

	ip := net.ParseIP(host)
	unspecified := host == "" || (ip != nil && ip.IsUnspecified())
	if unspecified && !n.cfg.Single {
		return "", fmt.Errorf("advertised %s address %s: other nodes cannot dial it; set the address that they should use", what, configured)
	}

	if port == "0" {
		port = strconv.Itoa(bound.Port)
	}
	return net.JoinHostPort(host, port), nil
}

// acceptPeer rejects a connection with the wrong cluster, the wrong recipient, or an invalid or removed sender.
func (n *network) acceptPeer(h peer.Header) error {
	id := n.replica.ClusterID()
	switch {
	case uid.ID(id).IsZero():
		return errors.New("this node has no cluster yet")
	case h.Cluster != uid.ID(id):
		return fmt.Errorf("cluster %s", h.Cluster)
	case h.Kind == peer.KindRaft && h.To != n.replica.VoterID():
		// Raft counts a response for the id that it dialed, so this disk would count as the lost one too (V2).
		return fmt.Errorf("meant for voter %q", h.To)
	case h.Kind != peer.KindRaft && h.To != n.cfg.NodeID:
		return fmt.Errorf("meant for node %q", h.To)
	case peer.CheckNodeID(h.From) != nil:
		return fmt.Errorf("from %q", h.From)
	}
	return cmp.Or(n.linkUp(h.From), n.rejectRemoved(h))
}

func (n *network) acceptGossip(h peer.Header) error {
	switch {
	case h.Kind == peer.KindGossip && h.Cluster != n.replica.ClusterID():
		return fmt.Errorf("gossip of cluster %s", h.Cluster)
	case h.Kind != peer.KindHello && h.Kind != peer.KindGossip:
		return fmt.Errorf("connection kind %d on the gossip port", h.Kind)
	case peer.CheckNodeID(h.From) != nil:
		return fmt.Errorf("from %q", h.From)
	}
	return cmp.Or(n.linkUp(h.From), n.rejectRemoved(h))
}

func (n *network) linkUp(peer string) error {
	if blocked := n.blocked.Load(); blocked != nil && (*blocked)(peer) {
		return errors.New("link cut")
	}
	return nil
}

func (n *network) dialPeer(ctx context.Context, node string) (net.Conn, error) {
	return n.dialNode(ctx, node, peer.KindPeer)
}

func (n *network) dialRaft(ctx context.Context, node string) (net.Conn, error) {
	return n.dialNode(ctx, node, peer.KindRaft)
}

// dialNode connects to a voter id for Raft, and to a name otherwise.
func (n *network) dialNode(ctx context.Context, node string, kind peer.Kind) (net.Conn, error) {
	addr := n.raftAddr
	find := n.replica.Peers.Get
	if kind == peer.KindRaft {
		find = n.replica.Peers.Voter
	}

	if node != n.cfg.NodeID {
		p, ok := find(node)
		if !ok || p.Raft == "" {
			return nil, fmt.Errorf("dial node %s: its address is not known", node)
		}
		addr = p.Raft
	}

	if err := n.linkUp(peer.NameOf(node)); err != nil {
		return nil, err
	}
	if n.isRemoved(peer.NameOf(node)) {
		return nil, errRemovedPeer(peer.NameOf(node))
	}

	conn, err := n.endpoint.Dial(ctx, addr, peer.Header{
		Kind:    kind,
		Cluster: n.replica.ClusterID(),
		From:    n.cfg.NodeID,
		To:      node,
	})
	if err != nil {
		return nil, fmt.Errorf("dial node %s: %w", node, err)
	}
	return conn, nil
}

// moved closes connections to a node that has a new address.
func (n *network) moved(id string) {
	n.client.Drop(id)
	if in := n.view.instance(); in != nil {
		in.stream.Drop(id)
	}
}

// dropStalled disconnects a peer that stopped reading a snapshot. The library's own deadline can be hours.
func (n *network) dropStalled(peer string) {
	if in := n.view.instance(); in != nil {
		in.stream.Drop(peer)
	}
}

// rejectionLog limits repeated log lines about rejected peers.
type rejectionLog struct {
	mu   sync.Mutex
	last map[string]time.Time
}

const (
	rejectionLogInterval = time.Minute
	maxRejectionSeen     = 256
)

// first reports whether a rejection should be logged, because none with the same key was logged recently.
func (r *rejectionLog) first(key string, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if last, ok := r.last[key]; ok && now.Sub(last) < rejectionLogInterval {
		return false
	}

	if r.last == nil || len(r.last) >= maxRejectionSeen {
		r.last = map[string]time.Time{}
	}
	r.last[key] = now
	return true
}

// reject counts and logs the rejection of a peer, and returns it as an error.
func (n *network) reject(reason, peer, why string) error {
	n.metrics.rejected.WithLabelValues(reason).Inc()
	if n.rejections.first(reason+" "+peer, time.Now()) {
		n.logger.Error("a node is rejected", "reason", reason, "peer", peer, "why", why)
	}
	return errors.New(why)
}

// rejectUnauthenticated counts a connection that failed to authenticate. It names no peer, so that all such callers share
// one log line a minute for each reason.
func (n *network) rejectUnauthenticated(reason, why string) { n.reject(reason, "", why) }

// SetGossipKeys replaces the keys of a running node. A rotation has three steps, each on every node: add the new key
// after the old one, put it first, remove the old one. peer.Endpoint renews the open connections.
func (c *Cluster) SetGossipKeys(keys [][]byte) error { return c.net.keys.Set(keys) }
