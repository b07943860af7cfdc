package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/cluster/peer"
	"penstock/internal/deferral"
	"penstock/internal/loop"
)

// Any node accepts a command, but only the leader can append it, so a follower forwards it and returns the leader's result.
// A result means that the leader has applied the command, and so that it is durable on a majority. The follower itself may
// not have applied it yet.
//
// The hard part is failure. Retrying after every error would be wrong, because a command that has reached a log can still be
// committed after its leader has died or the connection has broken, and it would then be applied twice. Every error
// therefore has one of two outcomes (P7; outcome.go):
//
//   - NotCommitted: the command is in no log and never will be. If the only reason is that there was no leader, propose
//     tries again, which hides a short election from the client.
//   - Unknown: the command may be committed, now or later. It is never retried here. A producer gets 504 and sends the
//     events again, and the state machine recognizes them as duplicates if they have the producer's ids and arrive within
//     the channel's dedup window.

const (
	methodPropose = "cluster.propose"
	methodDefer   = "cluster.defer" // like methodPropose, for a deferred command
	methodHurry   = "cluster.hurry" // ends the deferral of the leader's commands; it has no body

	// hurryRetryDelay is the initial delay before a request to hurry is repeated. The request is repeated because it may reach
	// the leader before the command that it is meant for.
	hurryRetryDelay = 20 * time.Millisecond

	defaultProposeTimeout = 10 * time.Second
)

// MaxCommandBytes is the size of the largest command, which fits into a frame between nodes. event.MaxEventsIn keeps the limits
// of a request within it.
const MaxCommandBytes = 15 << 20

// Propose commits one command and returns the state machine's result for it, from any node. It waits no longer than ctx,
// or 10 s when ctx has no deadline, and no longer than Config.LeaderWait for a leader. Every error is a *ProposeError.
//
// If ctx is from deferral.Until, the command waits to share a log entry with another command.
//
// The caller must not modify command, even after an error, because it may still be in flight.
func (c *Cluster) Propose(ctx context.Context, command []byte) ([]byte, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultProposeTimeout)
		defer cancel()
	}

	if hurry := deferral.Of(ctx); hurry != nil {
		proposing, ended := context.WithCancel(ctx)
		defer ended()
		go c.hurryOn(proposing, hurry)
	}

	result, err := c.propose(ctx, command)
	c.metrics.proposal(err)
	if err != nil {
		return nil, err
	}
	return result, nil
}

// hurryOn waits for hurry, and then asks the leader for an entry, until ctx or the deferral has ended.
func (c *Cluster) hurryOn(ctx context.Context, hurry <-chan struct{}) {
	select {
	case <-hurry:
	case <-ctx.Done():
	}

	for pause := hurryRetryDelay; pause < deferral.Limit && ctx.Err() == nil; pause *= 2 {
		if t := c.view.leaderTerm(); t != nil {
			t.commits.hurry()
		} else if leader := c.Leader(); leader != "" && leader != c.cfg.NodeID {
			_, _ = c.net.client.Call(ctx, peer.LaneBulk, leader, methodHurry, nil) // the deferral has a limit anyway
		}
		loop.Sleep(ctx, pause)
	}
}

func (c *Cluster) serveHurry(context.Context, string, []byte) ([]byte, error) {
	if t := c.view.leaderTerm(); t != nil {
		t.commits.hurry()
	}
	return nil, nil
}

// propose commits a command and returns its result. It retries for up to LeaderWait while the error is retryable.
func (c *Cluster) propose(ctx context.Context, command []byte) ([]byte, *ProposeError) {
	if err := checkSize(command); err != nil {
		return nil, err
	}

	leaderDeadline := time.Now().Add(c.cfg.LeaderWait)
	for {
		if c.stopping.Load() || c.life.ctx.Err() != nil {
			return nil, notCommitted(ReasonShutdown, ErrClosed)
		}

		// Subscribe before the attempt, so that a leader that appears during it ends the wait below at once.
		changed := c.view.changed.Wait()
		result, err := c.proposeOnce(ctx, command)
		if err == nil || !err.retryable() {
			return result, err
		}
		if time.Now().After(leaderDeadline) {
			return nil, err
		}

		select {
		case <-changed:
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		case <-c.life.ctx.Done():
			return nil, notCommitted(ReasonShutdown, ErrClosed)
		}
	}
}

// proposeOnce hands the command to the current leader.
func (c *Cluster) proposeOnce(ctx context.Context, command []byte) ([]byte, *ProposeError) {
	if err := ctx.Err(); err != nil {
		return nil, notCommitted(ReasonDeadline, err)
	}

	deferred := deferral.Of(ctx) != nil
	if t := c.view.leaderTerm(); t != nil {
		// A forwarded command passes this check of the caller's rights on arrival, so a local one must pass it too.
		if err := c.net.admit(ctx, methodPropose, command); err != nil {
			return nil, notCommitted(ReasonForbidden, err)
		}
		return c.proposeHere(ctx, t, command, deferred)
	}

	// This node has no term as leader, so if the view names it anyway, the leadership is just changing.
	leader := c.Leader()
	if leader == "" || leader == c.cfg.NodeID {
		return nil, notCommitted(ReasonNoLeader, ErrNoLeader)
	}

	leave, ok := c.enterInFlight(ctx, command)
	if !ok {
		return nil, notCommitted(ReasonOverloaded, errOverloaded)
	}
	defer leave()

	method := methodPropose
	if deferred {
		method = methodDefer
	}
	b, err := c.net.client.Call(ctx, peer.LaneBulk, leader, method, command)
	if err != nil {
		return nil, classifyCall(err)
	}
	return decodeOutcome(b)
}

// enterInFlight counts a command against the limit on bytes in flight, which turns overload into an early rejection
// instead of a growing queue. After success the caller must call leave.
func (c *Cluster) enterInFlight(ctx context.Context, command []byte) (leave func(), ok bool) {
	owners := c.cfg.QuotaOwners(peer.Request{Method: methodPropose, Grant: peer.GrantOf(ctx), Body: command})
	return c.inFlight.Enter(int64(len(command)+commandExtra), c.cfg.NodeID, owners)
}

var errOverloaded = errors.New("too many bytes in flight")

func checkSize(command []byte) *ProposeError {
	if len(command) > MaxCommandBytes {
		return notCommitted(ReasonTooLarge, fmt.Errorf("command of %d bytes exceeds the limit of %d", len(command), MaxCommandBytes))
	}
	return nil
}

// check rejects a command that this version cannot apply, which a newer follower may have forwarded. Once committed, such
// a command would stop every node that doesn't know it.
func (c *Cluster) check(command []byte) *ProposeError {
	if c.cfg.Check == nil {
		return nil
	}
	if err := c.cfg.Check(command); err != nil {
		return notCommitted(ReasonUnsupported, fmt.Errorf("the leader %s cannot apply this: %w", c.cfg.NodeID, err))
	}
	return nil
}

// proposeHere proposes on this node, the leader.
func (c *Cluster) proposeHere(ctx context.Context, t *leaderTerm, command []byte, deferred bool) ([]byte, *ProposeError) {
	// A new leader first applies all earlier entries and sets its clock, so that its stamps don't go back (see prepare).
	if !t.isReady() {
		return nil, notCommitted(ReasonNoLeader, fmt.Errorf("%w: this node is about to lead", ErrNoLeader))
	}

	// Check the size again, because the sender may have a different limit.
	if err := checkSize(command); err != nil {
		return nil, err
	}
	if err := c.check(command); err != nil {
		return nil, err
	}

	// While a bucket is failing, reject the command now, because appending it would leave its outcome unknown.
	if err := c.cfg.Boundary.CheckWrite(); err != nil {
		return nil, notCommitted(ReasonStorage, err)
	}

	leave, ok := c.enterInFlight(ctx, command)
	if !ok {
		return nil, notCommitted(ReasonOverloaded, errOverloaded)
	}
	return t.commits.propose(ctx, command, deferred, leave)
}

func (c *Cluster) servePropose(ctx context.Context, _ string, command []byte) ([]byte, error) {
	return encodeOutcome(c.proposeForwarded(ctx, command, false)), nil
}

func (c *Cluster) serveDefer(ctx context.Context, _ string, command []byte) ([]byte, error) {
	return encodeOutcome(c.proposeForwarded(ctx, command, true)), nil
}

// proposeForwarded proposes a follower's command. It never forwards the command again: if this node no longer leads or is
// stopping, ReasonNoLeader makes the follower retry with the next leader.
func (c *Cluster) proposeForwarded(ctx context.Context, command []byte, deferred bool) ([]byte, *ProposeError) {
	t := c.view.leaderTerm()
	switch {
	case c.stopping.Load():
		return nil, notCommitted(ReasonNoLeader, ErrClosed)
	case t == nil:
		return nil, notCommitted(ReasonNoLeader, ErrNoLeader)
	}
	return c.proposeHere(ctx, t, command, deferred)
}
