package cluster

// SetGossipKeys replaces the keys of a running node. A rotation has three steps, each on every node: add the new key
// behind the old one, put it first, remove the old one. peer.Endpoint renews the open connections.
func (c *Cluster) SetGossipKeys(keys [][]byte) error { return c.keys.Set(keys) }

// refuseStranger counts a connection that failed to authenticate. It names no peer, so that all strangers share
// one log line a minute for each reason.
func (c *Cluster) refuseStranger(reason, why string) { c.refuse(reason, "", why) }
