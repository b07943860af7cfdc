package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/cluster/peer"
)

// A node counts as removed if it used to be a member and no longer is. It still has its keys, so this node rejects it by
// name (docs/internals/design/membership.md#removed-nodes). A node that was never a member is not rejected, because this node may
// have missed its join.
//
// The peer store knows the former members that this node has seen. The replicated state lists the others.
//
// This node's configuration may be old, and Raft alone cannot bring it up to date: the leader may be a node that has
// joined again, and that this node still rejects. So the newer configurations in the hellos of others count first.

// leavingGrace is how long a removed node may still forward the requests that it has accepted.
const leavingGrace = 10 * time.Second

// maxHeard bounds the nodes whose configurations are remembered.
const maxHeard = 1024

// heardMembers holds the configurations that other nodes have committed and this node has not.
type heardMembers struct {
	mu sync.Mutex
	by map[string]heardConfig // by the name of the node that said so
}

type heardConfig struct {
	index   uint64
	members []string // voter ids
}

func (h *heardMembers) note(from *hello) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.by == nil {
		h.by = map[string]heardConfig{}
	}
	if _, known := h.by[from.Self.ID]; known || len(h.by) < maxHeard {
		h.by[from.Self.ID] = heardConfig{from.ConfigIndex, from.Members}
	}
}

// after forgets the configurations up to index, and returns the others.
func (h *heardMembers) after(index uint64) map[string]heardConfig {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.by, func(_ string, c heardConfig) bool { return c.index <= index })
	return maps.Clone(h.by)
}

// isRemoved reports whether this node rejects the named one.
func (n *network) isRemoved(name string) bool {
	return name != n.cfg.NodeID && !n.isMember(name) && n.wasMember(name)
}

// reusesRemovedID reports whether a hello comes from an empty directory under the voter id of a removed member that this node
// knows only from the log. If such a node joined, it would take the old configurations for its own, and could elect itself under
// one of them. A node that has met the removed member recognizes the new directory anyway, but all of those may have left too.
func (n *network) reusesRemovedID(h *hello) bool {
	known, _ := n.replica.Peers.Voter(h.Self.VoterID())
	neverMet := known.Member && known.Directory.IsZero()
	isEmpty := h.ConfigIndex == 0
	return neverMet && isEmpty && n.isRemoved(h.Self.ID)
}

// isMember reports whether a node is a member according to the majority of the nodes that know a newer configuration, or
// else according to our own. What a node says about itself is ignored.
func (n *network) isMember(name string) bool {
	_, index := n.replica.Peers.Configuration()
	yes, no := 0, 0
	for from, heard := range n.heard.after(index) {
		switch {
		case from == name, !n.inOwnConfiguration(from) && n.wasMember(from):
		case hasName(heard.members, name):
			yes++
		default:
			no++
		}
	}

	if yes+no == 0 {
		return n.inOwnConfiguration(name)
	}
	return yes >= no
}

// inOwnConfiguration counts an uncommitted join, but no uncommitted removal, because that may still be undone.
func (n *network) inOwnConfiguration(name string) bool {
	return n.hasMember(name) || n.replica.Peers.MemberWithin(name, 0)
}

func (b *base) wasMember(name string) bool { return slices.Contains(b.everMembers(), name) }

// everMembers returns the members that this node has seen, followed by the removed nodes of the replicated state. A name
// may appear twice.
func (b *base) everMembers() []string {
	return append(b.replica.Peers.EverMembers(), b.cfg.RemovedNodes()...)
}

func (n *network) removedNodes() (names []string) {
	for _, name := range n.everMembers() {
		if name != n.cfg.NodeID && !slices.Contains(names, name) && !n.isMember(name) {
			names = append(names, name)
		}
	}
	return names
}

// RemovedNodes returns the names that the replicated state should list as removed. Those that this node has seen as
// members come first.
func (c *Cluster) RemovedNodes() []string { return c.net.removedNodes() }

// leaving reports whether a node was removed so recently that it may still forward requests.
func (n *network) leaving(name string) bool { return n.replica.Peers.MemberWithin(name, leavingGrace) }

// rejectRemoved returns an error for a connection from a removed node. Its hellos get a response, because it learns of
// its removal from them, and because a join needs its address.
func (n *network) rejectRemoved(h peer.Header) error {
	if h.Kind == peer.KindHello || !n.isRemoved(h.From) {
		return nil
	}

	switch {
	case !n.leaving(h.From):
		return n.reject("removed", h.From, errRemovedPeer(h.From).Error())
	case h.Kind == peer.KindPeer:
		return nil
	}

	// The node doesn't know about its removal yet, so the attempt is not worth logging.
	return errRemovedPeer(h.From)
}

func errRemovedPeer(name string) error {
	return fmt.Errorf("node %s was removed from the cluster; `penstock cluster join %[1]s` adds it again", name)
}

// dropRemoved closes the connections of removed nodes whenever the view changes. It also checks every second, because a
// connection may have been in its handshake at the time.
func (n *network) dropRemoved(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		changed := n.view.changed.Wait()
		for _, name := range n.removedNodes() {
			if in := n.view.instance(); in != nil {
				in.stream.Drop(name)
			}
			if !n.leaving(name) {
				n.raftPort.Drop(name)
				n.client.Drop(name)
			}
		}

		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// distrustRemoved notes the configurations in a round of hellos, and then marks the responses of removed nodes as failed.
// Such a response could otherwise tell this node that it is removed itself, or that its cluster was replaced.
func (j *joiner) distrustRemoved(ours *hello, responses []helloResponse) {
	for _, resp := range responses {
		if resp.err == nil && resp.Self.ID != ours.Self.ID && resp.ClusterID == ours.ClusterID {
			j.net.heard.note(resp.hello)
		}
	}

	for i, resp := range responses {
		if resp.err == nil && j.net.isRemoved(resp.Self.ID) {
			responses[i].err = errRemovedPeer(resp.Self.ID)
		}
	}
}
