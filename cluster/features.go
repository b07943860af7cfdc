package cluster

import (
	"context"
	"fmt"
	"time"

	"penstock/cluster/gossip"
)

// A node starts to gossip shortly after its first hello. A join waits this long for it.
const (
	gossipWait = 4 * time.Second
	gossipPoll = 20 * time.Millisecond
)

// checkFeatureLevel refuses a new member that could not apply this cluster's log. It leaves a node that has
// not said hello to joinable.
func (s *gossiper) checkFeatureLevel(ctx context.Context, name string) error {
	p, _ := s.replica.Peers.Get(name)
	if p.Raft == "" || s.cfg.FeatureLevel == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, gossipWait)
	defer cancel()
	n, ok := s.latestStart(name)
	if !ok && p.Member {
		return nil // a removed node exits before it gossips, so it must be added while it is down
	}
	for ; !ok; n, ok = s.latestStart(name) {
		if !sleep(ctx, gossipPoll) {
			return fmt.Errorf("%w: gossip has not shown the version of node %s yet; check that it is running", ErrRefused, name)
		}
	}
	if level := s.cfg.FeatureLevel(); uint64(n.FeatureMax) < level {
		return fmt.Errorf("%w: the cluster is at feature level %d, but node %s (version %s) allows at most %d; "+
			"upgrade it, or remove its cluster.max_feature_level", ErrRefused, level, name, n.Version, n.FeatureMax)
	}
	return nil
}

// latestStart ignores gossip about an earlier start of a node, which may have run another version.
func (s *gossiper) latestStart(name string) (gossip.Node, bool) {
	n, ok := s.node(name)
	p, _ := s.replica.Peers.Get(name)
	return n, ok && n.Incarnation >= p.Incarnation
}
