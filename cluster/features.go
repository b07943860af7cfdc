package cluster

import (
	"cmp"
	"fmt"

	"penstock/cluster/gossip"
	"penstock/cluster/replica"
)

// lastGossipedLevel is the highest feature level of the versions that announce their level only by gossip.
const lastGossipedLevel = 3

// featureMaxOf returns the highest feature level that a node allows, or 0 if that is unknown. It prefers the node's
// hello, because gossip needs no certificate. A forged level would make the leader enable commands that stop the node.
func featureMaxOf(p replica.Peer, g gossip.Node) uint32 {
	return cmp.Or(p.FeatureMax, min(g.FeatureMax, lastGossipedLevel))
}

// checkFeatureLevel refuses a new member that could not apply this cluster's log.
func (c *Config) checkFeatureLevel(p replica.Peer) error {
	if c.FeatureLevel == nil {
		return nil
	}
	if level, most := c.FeatureLevel(), cmp.Or(p.FeatureMax, lastGossipedLevel); uint64(most) < level {
		return fmt.Errorf("%w: the cluster is at feature level %d, but node %s allows at most %d; "+
			"upgrade it, or remove its cluster.max_feature_level", ErrRefused, level, p.ID, most)
	}
	return nil
}
