package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

const (
	methodStands = "cluster.member-stands"
	standsWithin = time.Second
)

// changeNames are the changes of the members as the audit trail names them.
var changeNames = map[string]memberOp{
	"join": opNonvoter, "promote": opPromote, "demote": opDemote, "remove": opRemove, "transfer": opTransfer,
}

// Stands reports whether a membership change (join, promote, demote, remove, transfer) is already in effect. If
// so, err is the answer that the change would get. It writes nothing, and reports false after a second without an
// answer.
func (c *Cluster) Stands(ctx context.Context, change, id string) (stands bool, err error) {
	m := memberChange{Op: changeNames[change], ID: id}
	leader := c.Leader()
	if m.Op == "" || m.ID == "" || leader == "" {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, standsWithin)
	defer cancel()
	if leader == c.cfg.NodeID {
		return c.standsHere(ctx, m)
	}
	body, err := json.Marshal(m)
	if err != nil {
		return false, fmt.Errorf("encode member change: %w", err)
	}
	b, err := c.net.client.Call(peer.WithGrant(ctx, nil), peer.LaneControl, leader, methodStands, body)
	if err != nil || len(b) == 0 || b[0] != 1 { // a leader of an earlier version does not know the question
		return false, nil
	}
	return true, decodeChange(b[1:])
}

// serveStands answers with one byte, 1 for yes, followed by the answer that the change would get.
func (c *Cluster) serveStands(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var m memberChange
	if err := json.Unmarshal(body, &m); err != nil {
		return nil, fmt.Errorf("decode member change: %w", err)
	}
	stands, err := c.standsHere(ctx, m)
	if !stands {
		return []byte{0}, nil
	}
	return append([]byte{1}, encodeChange(err)...), nil
}

// standsHere is Stands on the leader. It confirms its leadership and uses only a committed configuration.
func (c *Cluster) standsHere(ctx context.Context, m memberChange) (bool, error) {
	t := c.view.readyTerm()
	if t == nil || t.awaitQuorum(ctx, time.Now()) != nil {
		return false, nil
	}
	latest := t.raft.GetConfiguration().Configuration().Servers
	if committed, _ := c.replica.Peers.Configuration(); !slices.Equal(latest, committed.Servers) || !m.stands(latest, c.cfg.NodeID) {
		return false, nil
	}
	if m.Op == opTransfer {
		return true, nil
	}
	_, err := t.planChange(m)
	return true, err
}

// stands reports whether the members are already as the change would have them.
func (m memberChange) stands(servers []raft.Server, leader string) bool {
	s := seatOf(servers, m.ID)
	member, votes := len(s) > 0, s.voter() != ""
	switch m.Op {
	case opNonvoter:
		return member
	case opPromote:
		return votes
	case opDemote:
		return member && !votes
	case opRemove:
		return !member
	}
	return m.Op == opTransfer && m.ID == leader
}
