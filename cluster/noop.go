package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"penstock/cluster/peer"
)

const (
	methodIsNoop = "cluster.member-stands"
	noopTimeout  = time.Second
)

// changeNames maps the audit trail's names for membership changes to their operations.
var changeNames = map[string]memberOp{
	"join":     opNonvoter,
	"promote":  opPromote,
	"demote":   opDemote,
	"remove":   opRemove,
	"transfer": opTransfer,
}

// ChangeIsNoop reports whether a membership change (join, promote, demote, remove, transfer) is already in effect, has to
// wait, or names no member. If so, loss and err are the result that the change would get. Callers repeat such requests, so
// they must leave no audit record. It writes nothing, and reports false after a second without a result.
func (c *Cluster) ChangeIsNoop(ctx context.Context, change, id string, force bool) (noop bool, loss HistoryLoss, err error) {
	m := memberChange{Op: changeNames[change], ID: id, Force: force}
	leader := c.Leader()
	if m.Op == "" || m.ID == "" || leader == "" {
		return false, HistoryKept, nil
	}

	ctx, cancel := context.WithTimeout(ctx, noopTimeout)
	defer cancel()
	if leader == c.cfg.NodeID {
		return c.isNoopHere(ctx, m)
	}

	body, err := json.Marshal(m)
	if err != nil {
		return false, HistoryKept, fmt.Errorf("encode member change: %w", err)
	}

	b, err := c.net.client.Call(peer.WithGrant(ctx, nil), peer.LaneControl, leader, methodIsNoop, body)
	if err != nil || len(b) == 0 || b[0] != 1 {
		return false, HistoryKept, nil
	}

	loss, err = decodeChange(b[1:])
	return true, loss, err
}

// serveIsNoop responds with one byte, 1 for yes, followed by the result that the change would get.
func (c *Cluster) serveIsNoop(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var m memberChange
	if err := peer.DecodeRequest(body, &m); err != nil {
		return nil, fmt.Errorf("decode member change: %w", err)
	}

	noop, loss, err := c.isNoopHere(ctx, m)
	if !noop {
		return []byte{0}, nil
	}
	return append([]byte{1}, encodeChange(loss, err)...), nil
}

// isNoopHere is ChangeIsNoop on the leader.
func (c *Cluster) isNoopHere(ctx context.Context, m memberChange) (bool, HistoryLoss, error) {
	t := c.view.readyTerm()
	if t == nil {
		return false, HistoryKept, nil
	}

	steps, loss, err := t.checkChange(ctx, m)
	if m.Op != opTransfer && (errors.Is(err, ErrNotYet) || errors.Is(err, ErrNoSuchMember)) {
		return true, HistoryKept, err
	}

	// A final refusal, which that of a transfer always is, is worth an audit record, so the caller goes on to attempt the change.
	return err == nil && len(steps) == 0, loss, nil
}
