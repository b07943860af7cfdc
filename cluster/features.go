package cluster

import (
	"fmt"

	"penstock/cluster/replica"
)

// foundingLevel returns the highest feature level that all members of a new cluster have stated in their hellos. Unlike
// Member.FeatureLimit it ignores their health, because nobody has reported yet, and there is no upgrade to undo.
func (c *Cluster) foundingLevel() uint64 {
	level := c.cfg.FeatureMax
	for _, m := range c.Members() {
		level = min(level, m.FeatureMax)
	}
	return uint64(level)
}

// checkFeatureLevel rejects a new member that could not apply this cluster's log.
func (c *Config) checkFeatureLevel(p replica.Peer) error {
	if c.FeatureLevel == nil {
		return nil
	}

	if level, maxLevel := c.FeatureLevel(), p.FeatureMax; uint64(maxLevel) < level {
		return fmt.Errorf("%w: the cluster is at feature level %d, but node %s allows at most %d; "+
			"upgrade it, or remove its cluster.max_feature_level", ErrRejected, level, p.ID, maxLevel)
	}
	return nil
}
