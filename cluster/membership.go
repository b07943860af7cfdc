package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

const (
	methodMember  = "cluster.member"
	memberTimeout = 10 * time.Second
)

type memberOp string

const (
	opNonvoter memberOp = "nonvoter"
	opPromote  memberOp = "promote"
	opDemote   memberOp = "demote"
	opRemove   memberOp = "remove"
	opTransfer memberOp = "transfer"
	opReplace  memberOp = "replace"
)

type memberChange struct {
	Op memberOp `json:"op"`
	ID string   `json:"id"` // a name in a request, a voter id after planChange
	// Force allows a change after which the cluster tolerates no failure, and a removal that loses history.
	Force bool `json:"force,omitempty"`
}

// fromVoter reports whether the change takes a vote away.
func (m memberChange) fromVoter() bool { return m.Op == opRemove || m.Op == opDemote }

// ErrRejected means that a membership change was rejected and had no effect.
var ErrRejected = errors.New("rejected")

// These kinds of ErrRejected tell a caller whether to repeat a join, promotion, demotion or removal. Repeating one is always
// safe, because a change that is already in effect succeeds (docs/internals/design/membership.md#changing-members).
var (
	// ErrNotYet means that the obstacle can go away without a different request.
	ErrNotYet = fmt.Errorf("%w", ErrRejected)
	// ErrUnknownNode is the ErrNotYet for a node that has not contacted the leader, which may also be a mistyped name.
	ErrUnknownNode = fmt.Errorf("%w", ErrNotYet)
	// ErrNoSuchMember means that the node is not a member. A removal gets it only if the node never was one.
	ErrNoSuchMember = fmt.Errorf("%w", ErrRejected)
)

// AddNonvoter adds a member without a vote and starts replication to it. The node must have sent a hello, and must not
// be a voter.
func (c *Cluster) AddNonvoter(ctx context.Context, id string) error {
	return c.change(ctx, memberChange{Op: opNonvoter, ID: id})
}

// Promote gives a member its vote. It is rejected until the node holds every payload that may be needed and has caught up.
// Even for a voter, it succeeds only if the node can vote now. A former member needs AddNonvoter first.
func (c *Cluster) Promote(ctx context.Context, id string) error {
	return c.change(ctx, memberChange{Op: opPromote, ID: id})
}

// Demote takes a member's vote away. A leader hands over first. With force it succeeds even if the cluster then
// tolerates no failure.
func (c *Cluster) Demote(ctx context.Context, id string, force bool) error {
	return c.change(ctx, memberChange{opDemote, id, force})
}

// Remove removes a live or dead member. A leader hands over first. The last live member with some of the history gets
// ErrNotYet until another has copied it. Force gives that history up, besides what it does for Demote.
func (c *Cluster) Remove(ctx context.Context, id string, force bool) (HistoryLoss, error) {
	return c.sendChange(ctx, memberChange{opRemove, id, force})
}

// Replace moves a node's vote from its lost voter id to its new one, without the waiting times of Replacer. It is
// rejected until the new id has caught up, and while the old one responds.
func (c *Cluster) Replace(ctx context.Context, id string) error {
	return c.change(ctx, memberChange{Op: opReplace, ID: id})
}

// Transfer hands leadership to the live voter with the longest log.
func (c *Cluster) Transfer(ctx context.Context) error {
	return c.change(ctx, memberChange{Op: opTransfer})
}

// TransferTo hands leadership to a voter. It does nothing if that voter already leads.
func (c *Cluster) TransferTo(ctx context.Context, id string) error {
	return c.change(ctx, memberChange{Op: opTransfer, ID: id})
}

// change is sendChange for a change that removes nobody.
func (c *Cluster) change(ctx context.Context, m memberChange) error {
	_, err := c.sendChange(ctx, m)
	return err
}

// sendChange sends a membership change to the leader, and retries while that is safe. Changes are made one at a time, each
// against the configuration that it was planned for.
func (c *Cluster) sendChange(ctx context.Context, m memberChange) (HistoryLoss, error) {
	ctx, cancel := context.WithTimeout(ctx, min(memberTimeout, peer.TimeLeft(ctx)))
	defer cancel()

	for {
		changed := c.view.changed.Wait()
		leader := c.Leader()
		switch {
		case leader == c.cfg.NodeID && c.net.admit(ctx, methodMember, nil) != nil:
			return HistoryKept, c.net.admit(ctx, methodMember, nil)
		case leader == c.cfg.NodeID && m.fromVoter() && m.ID == leader:
			if err := c.stepAside(ctx, m); err != nil {
				return HistoryKept, err
			}
		case leader == c.cfg.NodeID:
			if loss, err := c.changeHere(ctx, m); !errors.Is(err, ErrNoLeader) {
				return loss, err
			}
		case leader != "":
			body, err := json.Marshal(m)
			if err != nil {
				return HistoryKept, fmt.Errorf("encode member change: %w", err)
			}

			var loss HistoryLoss
			b, err := c.net.client.Call(ctx, peer.LaneControl, leader, methodMember, body)
			if err == nil {
				loss, err = decodeChange(b)
			}
			if err == nil {
				return loss, nil
			}

			canRetry := errors.Is(err, ErrNoLeader) || (c.Leader() != leader && !mayTakeEffect(err))
			if !canRetry {
				return HistoryKept, forwardError(err)
			}
		}

		select {
		case <-changed:
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return HistoryKept, fmt.Errorf("%s %s: %w", m.Op, m.ID, ctx.Err())
		case <-c.life.ctx.Done():
			return HistoryKept, ErrClosed
		}
	}
}

// mayTakeEffect reports whether a failed change may still take effect. It must not be retried then, because the next
// leader could reject the retry, and "rejected" promises that nothing changed.
func mayTakeEffect(err error) bool {
	var call *peer.CallError
	if errors.As(err, &call) {
		return call.Started
	}
	return !errors.Is(err, ErrRejected)
}

// forwardError marks a change that the leader never began as ErrNoLeader, unless the leader rejected the caller.
func forwardError(err error) error {
	call, ok := errors.AsType[*peer.CallError](err)
	if !ok || call.Started || errors.Is(err, peer.ErrForbidden) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrNoLeader, err)
}

// stepAside hands leadership over before the leader loses its vote. It first checks that the change is allowed.
func (c *Cluster) stepAside(ctx context.Context, m memberChange) error {
	if t := c.view.readyTerm(); t != nil {
		_, _, err := t.checkChange(ctx, m)
		if errors.Is(err, ErrNoLeader) {
			// It is too early to tell, and the caller will retry.
			return nil
		}
		if err != nil {
			return err
		}
	}

	if _, err := c.changeHere(ctx, memberChange{Op: opTransfer}); err != nil && !errors.Is(err, ErrNoLeader) {
		return fmt.Errorf("hand over before the leader loses its vote: %w", err)
	}
	return nil
}

func (c *Cluster) serveMember(ctx context.Context, from string, body []byte) ([]byte, error) {
	var m memberChange
	if err := peer.DecodeRequest(body, &m); err != nil {
		return nil, fmt.Errorf("decode member change: %w", err)
	}

	if m.fromVoter() && m.ID == c.cfg.NodeID {
		return encodeChange(c.sendChange(ctx, m)), nil
	}
	return encodeChange(c.changeHere(ctx, m)), nil
}

// The response to a membership change is one byte for the kind of error, followed by its text. After a success the byte
// is 0, and the HistoryLoss follows.
var changeErrors = []error{
	1:            ErrRejected,
	2:            ErrNoLeader,
	changeFailed: errors.New("failed"),
	4:            ErrUnknownNode,
	5:            ErrNotYet,
	6:            ErrNoSuchMember,
}

// changeFailed is the kind of all other errors, after which the change may still take effect.
const changeFailed = 3

func encodeChange(loss HistoryLoss, err error) []byte {
	if err == nil {
		return append([]byte{0}, loss...)
	}

	// Try each special case before the error that it wraps.
	for _, kind := range []error{ErrUnknownNode, ErrNotYet, ErrNoSuchMember, ErrRejected, ErrNoLeader} {
		if errors.Is(err, kind) {
			return append([]byte{byte(slices.Index(changeErrors, kind))}, err.Error()...)
		}
	}
	return append([]byte{changeFailed}, err.Error()...)
}

func decodeChange(b []byte) (HistoryLoss, error) {
	switch {
	case len(b) == 0 || int(b[0]) >= len(changeErrors):
		return HistoryKept, fmt.Errorf("%w: response to a member change of %d bytes", peer.ErrFrame, len(b))
	case b[0] == 0:
		return HistoryLoss(b[1:]), nil
	}

	kind := changeErrors[b[0]]
	return HistoryKept, fmt.Errorf("%w: %s", kind, strings.TrimPrefix(string(b[1:]), kind.Error()+": "))
}

// changeHere makes a change on the leader. A concurrent change is rejected, because its caller did not know about
// the first.
func (c *Cluster) changeHere(ctx context.Context, m memberChange) (HistoryLoss, error) {
	t := c.view.readyTerm()
	if t == nil {
		return HistoryKept, ErrNoLeader
	}

	if !c.changing.TryLock() {
		return HistoryKept, fmt.Errorf("%w: another change of the members is under way", ErrNotYet)
	}
	defer c.changing.Unlock()

	_, prev := c.replica.Peers.Configuration()
	if m.Op == opTransfer && m.ID == c.cfg.NodeID {
		return HistoryKept, nil
	}

	changes, loss, err := t.checkChange(ctx, m)
	if err != nil {
		return HistoryKept, err
	}

	// The audit record of a change with an unknown outcome can't tell what was lost, so the log does.
	if loss != HistoryKept && len(changes) > 0 {
		t.logger.Warn("removing a member although no other live member has some of the history", "peer", m.ID, "forced", m.Force)
	}

	if err := t.commitChanges(ctx, prev, changes); err != nil {
		return HistoryKept, err
	}
	return loss, nil
}

// commitChanges commits changes in order. The first applies only to the configuration at index prev, and each
// later one only to the result of its predecessor. The caller holds Cluster.changing.
func (t *leaderTerm) commitChanges(ctx context.Context, prev uint64, changes []memberChange) error {
	for i, m := range changes {
		index, err := t.commitChange(ctx, prev, m)
		if err != nil && i > 0 {
			// Don't wrap the error, because ErrRejected and ErrNoLeader promise that nothing changed.
			return fmt.Errorf("interrupted after %d of %d steps: %v", i, len(changes), err)
		}
		if err != nil {
			return err
		}
		prev = index
	}
	return nil
}

// commitChange passes one change to Raft, and returns the index of the new configuration.
func (t *leaderTerm) commitChange(ctx context.Context, prev uint64, m memberChange) (index uint64, err error) {
	deadline, _ := ctx.Deadline()
	wait := max(time.Until(deadline), time.Millisecond)
	id, addr := raft.ServerID(m.ID), raft.ServerAddress(m.ID)

	var f raft.Future
	switch m.Op {
	case opNonvoter:
		f = t.raft.AddNonvoter(id, addr, prev, wait)
	case opPromote:
		f = t.raft.AddVoter(id, addr, prev, wait)
	case opDemote:
		f = t.raft.DemoteVoter(id, prev, wait)
	case opRemove:
		f = t.raft.RemoveServer(id, prev, wait)
	case opTransfer:
		f = t.raft.LeadershipTransferToServer(id, addr)
	default:
		return 0, fmt.Errorf("%w: unknown member change %q", ErrRejected, m.Op)
	}

	err = await(ctx, f)
	if m.Op == opTransfer {
		t.life.spawn(func() { t.guardTransfer() })

		// On a slow disk, Raft reports a timeout while this node is already storing its vote in the successor's term.
		if t.raft.CurrentTerm() > t.term && !errors.Is(err, raft.ErrNotLeader) {
			err = nil
		}
	}
	if err != nil {
		return 0, changeError(m, err)
	}

	t.logger.Info("members changed", "change", string(m.Op), "peer", m.ID, "forced", m.Force)
	t.view.changed.Fire()
	if m.Op == opTransfer {
		return prev, nil
	}
	return f.(raft.IndexFuture).Index(), nil
}

// changeError separates changes that certainly failed from those that may still take effect, such as a transfer that
// has timed out.
func changeError(m memberChange, err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNoLeader
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: the previous change is not committed yet", ErrNotYet)
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("%w: leadership is being handed over", ErrNotYet)
	case strings.Contains(err.Error(), "configuration changed since"): // the library has no error for it
		return fmt.Errorf("%w: another request has just changed the members: %w", ErrNotYet, err)
	}
	return fmt.Errorf("%s %s: %w", m.Op, m.ID, err)
}
