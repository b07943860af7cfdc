package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// These are the peer methods that act on behalf of a client. All methods of this package begin with MethodPrefix.
const (
	MethodPrefix  = "cluster."
	MethodPropose = methodPropose // the body is the command
	MethodMember  = methodMember  // a membership change or a leadership transfer
)

// IsProposal reports whether the body of a request with this method is a command for the log.
func IsProposal(method string) bool { return method == methodPropose || method == methodDefer }

// Call sends a request to another node, or to this one, and returns its response. An error is a *CallError.
func (c *Cluster) Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error) {
	if nodeID != c.cfg.NodeID {
		return c.net.client.Call(ctx, peer.LaneBulk, nodeID, method, body)
	}

	handler, ok := c.net.server.Method(method)
	if !ok {
		return nil, &peer.CallError{Node: nodeID, Method: method, Err: peer.ErrNoMethod}
	}

	if err := c.net.admit(ctx, method, body); err != nil {
		return nil, &peer.CallError{Node: nodeID, Method: method, Err: err}
	}

	ctx, cancel := context.WithTimeout(ctx, peer.TimeLeft(ctx))
	defer cancel()
	b, err := handler(ctx, nodeID, body)
	if err != nil {
		return nil, &peer.CallError{Node: nodeID, Method: method, Started: true, Remote: true, Err: err}
	}
	return b, nil
}

// Handle registers the handler for a peer method. Names that begin with "cluster." are reserved for this package.
func (c *Cluster) Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) {
	c.net.server.Handle(method, peer.FewSlots, fn)
}

// HandleWaits is Handle for requests that mostly wait. They get more slots, but leave space for proposals on their lane.
func (c *Cluster) HandleWaits(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) {
	c.net.server.Handle(method, peer.ManySlots/2, fn)
}

// admit asks Config.Admit about a request that this node makes and carries out itself.
func (n *network) admit(ctx context.Context, method string, body []byte) error {
	req := peer.Request{From: n.cfg.NodeID, Member: true, Method: method, Grant: peer.GrantOf(ctx), Body: body}
	return peer.Admit(n.cfg.Admit, req, n.cfg.NodeID)
}

// admitPeer rejects a removed node, and asks Config.Admit about the requests of all others.
func (n *network) admitPeer(req peer.Request) error {
	req.Member = n.hasMember(req.From)
	if !req.Member {
		req.Leaving = IsProposal(req.Method) && n.leaving(req.From)
		if !req.Leaving && n.isRemoved(req.From) {
			return fmt.Errorf("%w: %w", peer.ErrNotMember, errRemovedPeer(req.From))
		}
	}

	if n.cfg.Admit == nil {
		return nil
	}
	return n.cfg.Admit(req)
}

// hasMember reports whether the node is in the latest Raft configuration, with or without a vote.
func (n *network) hasMember(id string) bool {
	var conf raft.Configuration
	if in := n.view.instance(); in != nil {
		conf = in.raft.GetConfiguration().Configuration()
	} else {
		conf, _ = n.replica.Peers.Configuration()
	}
	return slices.ContainsFunc(conf.Servers, func(s raft.Server) bool { return peer.NameOf(s.ID) == id })
}
