package node

import (
	"fmt"

	"penstock/cluster/gossip"
	"penstock/internal/secret"
	"penstock/node/config"
)

// CheckGossipKeys verifies that the references in cluster.gossip_keys resolve to valid keys.
func (o Options) CheckGossipKeys(c config.Config) error {
	_, err := o.gossipKeys(c)
	return err
}

// gossipKeys resolves cluster.gossip_keys. Errors name the reference, never the key.
func (o Options) gossipKeys(c config.Config) ([][]byte, error) {
	if len(o.GossipKeys) > 0 {
		return o.GossipKeys, nil
	}
	var keys [][]byte
	for _, ref := range c.Cluster.GossipKeys {
		text, err := secret.Resolve(ref)
		if err != nil {
			return nil, fmt.Errorf("cluster.gossip_keys: %w; `penstock cluster keygen` creates a key; use the same key on all nodes", err)
		}
		key, err := gossip.ParseKey(text)
		if err != nil {
			return nil, fmt.Errorf("cluster.gossip_keys: %s: %w", ref, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}
