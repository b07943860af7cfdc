package cluster

import (
	"fmt"

	"penstock/cluster/replica"
)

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
