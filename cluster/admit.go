package cluster

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

// The methods of this package that act for a client. Its other methods also begin with MethodPrefix.
const (
	MethodPrefix  = "cluster."
	MethodPropose = methodPropose // the body is the command
	MethodMember  = methodMember  // a membership change or a leadership transfer
)

// admit asks Config.Admit about a request that this node makes and carries out itself.
func (c *Cluster) admit(ctx context.Context, method string, body []byte) error {
	q := peer.Request{From: c.cfg.NodeID, Member: true, Method: method, Grant: peer.GrantOf(ctx), Body: body}
	return peer.Admit(c.cfg.Admit, q, c.cfg.NodeID)
}

// admitPeer asks Config.Admit about another node's request.
func (c *Cluster) admitPeer(q peer.Request) error {
	if c.cfg.Admit == nil {
		return nil
	}
	q.Member = c.hasMember(q.From)
	return c.cfg.Admit(q)
}

// hasMember reports whether the node is in the latest Raft configuration, with or without a vote.
func (c *Cluster) hasMember(id string) bool {
	var conf raft.Configuration
	if in := c.instance(); in != nil {
		conf = in.raft.GetConfiguration().Configuration()
	} else {
		conf, _ = c.book.configuration()
	}
	return slices.ContainsFunc(conf.Servers, func(s raft.Server) bool { return string(s.ID) == id })
}
