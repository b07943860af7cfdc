package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/internal/loop"
)

// leaderTerm is one term of this node as leader. It accepts proposals once ready is closed. By then all earlier
// entries are applied, the clock is set, and the cluster's first entry is committed.
type leaderTerm struct {
	*base
	self  string // this node's voter id
	term  uint64
	since time.Time
	raft  *raft.Raft
	trans *hraft.Transport
	net   *network

	ctx     context.Context
	cancel  context.CancelFunc
	ready   chan struct{}
	commits *groupCommit
	grants  *grants
	reads   readGroup
	leavers leavers
}

func (t *leaderTerm) isReady() bool {
	select {
	case <-t.ready:
		return t.ctx.Err() == nil
	default:
		return false
	}
}

// commitBarrier commits an empty entry in this term and returns its position.
func (t *leaderTerm) commitBarrier(ctx context.Context) (replica.Position, error) {
	future := t.raft.Barrier(enqueueTimeout)
	if err := await(ctx, future); err != nil {
		return replica.Position{}, err
	}

	index := future.(raft.IndexFuture).Index()
	// Raft counts the leader's copy before its fsync, so the entry may not be on a majority of disks yet.
	if err := t.replica.Log.AwaitDurable(index, ctx.Done()); err != nil {
		return replica.Position{}, err
	}

	if t.raft.CurrentTerm() != t.term {
		return replica.Position{}, ErrNoLeader
	}
	return replica.Position{Index: index, Term: t.term}, nil
}

// watch follows one instance until it is replaced or the cluster closes.
func (c *Cluster) watch(in *raftInstance) {
	timers := newElectionTimers(c.base, in)
	for {
		c.updateView(in)
		timers.adjust()

		select {
		case <-in.events:
		case <-in.raft.LeaderCh():
		case <-time.After(timers.interval()): // also a fallback, because Raft may drop observations
		case <-c.life.ctx.Done():
			c.endLeaderTerm(in)
			return
		}

		if c.view.instance() != in {
			c.endLeaderTerm(in)
			return
		}
	}
}

// updateView copies Raft's state into the view, and begins or ends the term as leader.
func (c *Cluster) updateView(in *raftInstance) {
	term := in.raft.CurrentTerm()
	state, leaderID := in.stateAndLeader()
	leader := peer.NameOf(leaderID)
	if in.raft.CurrentTerm() != term {
		return // the term changed while reading; the next call follows soon
	}

	leads := state == raft.Leader
	c.view.st.Lock()
	t := c.view.st.leaderTerm
	changed := c.view.st.state != state || c.view.st.leader != leader || c.view.st.term != term
	if c.view.st.leader != leader || (leads && c.view.st.term != term) {
		c.view.st.leaderSince = time.Now()
		if leader != "" {
			c.metrics.leaderChanges.Inc()
		}
	}

	c.view.st.state = state
	c.view.st.leader = leader
	c.view.st.term = term

	var ended *leaderTerm
	if t != nil && (!leads || t.term != term || t.raft != in.raft) {
		ended = t
		c.view.st.leaderTerm = nil
		t = nil
	}
	if leads && t == nil {
		t = c.newLeaderTerm(in, term)
		c.view.st.leaderTerm = t
		c.life.wg.Go(func() { c.lead(t) })
	}

	before := c.view.st.forwardTo
	if leader != "" {
		c.view.st.forwardTo = leader
	}
	c.view.st.Unlock()

	if ended != nil {
		ended.cancel()
		ended.trans.SteppedDown.Fire()
	}

	remoteLeaderReplaced := before != "" && leader != "" && before != leader && before != c.cfg.NodeID
	if remoteLeaderReplaced {
		c.life.wg.Go(func() { c.abandonProposals(before) })
	}

	if changed {
		c.metrics.observe(leads, term)
		c.logger.Info("raft state", "state", state.String(), "term", term, "leader", leader)
		c.view.changed.Fire()
	}
}

// abandonAfter is the time that a deposed leader has to respond to forwarded proposals.
const abandonAfter = 500 * time.Millisecond

// abandonProposals stops waiting for a hung former leader. Its proposals end as unknown, so clients can retry.
func (c *Cluster) abandonProposals(node string) {
	if !loop.Sleep(c.life.ctx, abandonAfter) {
		return
	}
	if c.Leader() != node {
		c.net.client.Abandon(node, methodPropose)
		c.net.client.Abandon(node, methodDefer)
	}
}

// endLeaderTerm clears the view after an instance has stopped.
func (c *Cluster) endLeaderTerm(in *raftInstance) {
	c.view.st.Lock()
	t := c.view.st.leaderTerm
	if t != nil && t.raft != in.raft {
		c.view.st.Unlock()
		return
	}

	c.view.st.leaderTerm = nil
	c.view.st.leader = ""
	c.view.st.state = raft.Follower
	term := c.view.st.term
	c.view.st.Unlock()

	if t != nil {
		t.cancel()
	}
	c.metrics.observe(false, term)
	c.view.changed.Fire()
}

func (c *Cluster) newLeaderTerm(in *raftInstance, term uint64) *leaderTerm {
	t := &leaderTerm{
		base:   c.base,
		term:   term,
		since:  time.Now(),
		raft:   in.raft,
		trans:  in.trans,
		net:    c.net,
		ready:  make(chan struct{}),
		grants: newGrants(c.cfg.NodeID),
	}
	t.self = string(in.trans.LocalAddr())
	t.reads.wake = make(chan struct{}, 1)
	t.ctx, t.cancel = context.WithCancel(c.life.ctx)
	t.commits = newGroupCommit(c.cfg.EntryBytes, c.buildEntry, func(data []byte, timeout time.Duration) raft.ApplyFuture {
		return in.raft.Apply(data, timeout)
	})

	in.trans.Pace.Reset()
	t.commits.pace = in.trans.Pace
	t.commits.spacing = c.cfg.Boundary.EntrySpacing()
	t.commits.syncing = c.replica.Log.Unsynced
	return t
}

func (c *Cluster) buildEntry(commands [][]byte) []byte {
	return c.cfg.AppendEntry(nil, c.Now().UnixNano(), commands)
}

// lead runs one term as leader.
func (c *Cluster) lead(t *leaderTerm) {
	why := notCommitted(ReasonNoLeader, fmt.Errorf("%w: this node is no longer the leader", ErrNoLeader))
	if !c.prepare(t) {
		t.commits.close(why)
		return
	}

	close(t.ready)
	c.logger.Info("this node leads", "term", t.term, "after", time.Since(t.since).Round(time.Millisecond).String())
	c.view.changed.Fire()

	c.life.wg.Go(func() { t.serveReads() })
	c.life.wg.Go(func() { c.keepCalendar(t) })
	t.commits.run(t.ctx, why)
}

// prepare passes the barrier, sets the clock and the calendar, proposes the first entry of a new cluster, and begins a timeline. It
// reports whether the term is ready for proposals. It ends the process if a leadership transfer hangs or the clock
// cannot be saved.
func (c *Cluster) prepare(t *leaderTerm) bool {
	// A leadership transfer from one of this node's earlier terms may still be blocking the barrier.
	var transfer hraft.TransferGuard
	for {
		err := await(t.ctx, t.raft.Barrier(enqueueTimeout))
		if err == nil {
			break
		}
		if t.ctx.Err() != nil {
			return false
		}

		if transfer.Hangs(err, time.Now()) {
			c.life.fatal(datadir.ExitFailed, fmt.Errorf("lead in term %d: %w", t.term, hraft.ErrTransferHung))
			return false
		}

		// This node is either busy or deposed. If it was deposed, watch cancels the term.
		if !loop.Sleep(t.ctx, 20*time.Millisecond) {
			return false
		}
	}

	change, err := c.clock.takeOver(t)
	if t.ctx.Err() != nil {
		return false
	}
	if err != nil {
		c.life.fatal(datadir.ExitDisk, err)
		return false
	}

	return c.proposeInit(t) && c.openCalendar(t, change) && c.openTimeline(t)
}

// openTimeline gives the events of this term ids of their own, because a leader can't know whether its disk has gone back. It
// reports false if the term ends first.
func (c *Cluster) openTimeline(t *leaderTerm) bool {
	if c.cfg.TimelineCommand == nil {
		return true
	}

	// A wrong clock on this node alone must not raise the base of all later timelines.
	comparison, _ := c.clock.compare(t.raft) // A leader always has the time.
	wall, agreed := comparison.Agreed()
	if !agreed {
		wall = comparison.Own
	}

	command := c.cfg.TimelineCommand(wall)
	return command == nil || c.commitBeforeReady(t, command)
}

// commitBeforeReady commits a command while the term accepts no proposals yet. It reports false if the term ends first.
func (c *Cluster) commitBeforeReady(t *leaderTerm, command []byte) bool {
	for await(t.ctx, t.raft.Apply(c.buildEntry([][]byte{command}), enqueueTimeout)) != nil {
		if !loop.Sleep(t.ctx, 20*time.Millisecond) {
			return false
		}
	}
	return true
}

// proposeInit commits the first entry of a new cluster, unless an earlier leader has done so. It reports false if the
// term ends first. An invalid command ends the process.
func (c *Cluster) proposeInit(t *leaderTerm) bool {
	for c.cfg.InitCommands != nil {
		if applied, _ := c.replica.State.Applied(); applied != 0 {
			return true
		}

		commands := c.cfg.InitCommands(c.replica.ClusterID(), c.cfg.Name, c.foundingLevel())
		for _, command := range commands {
			if err := c.check(command); err != nil {
				c.life.fatal(datadir.ExitFailed, fmt.Errorf("the first entry of the cluster: %w", err))
				return false
			}
		}

		err := await(t.ctx, t.raft.Apply(c.buildEntry(commands), enqueueTimeout))
		if err == nil {
			continue
		}

		c.logger.Info("the first entry was not committed", "term", t.term, "error", err)
		if !loop.Sleep(t.ctx, 20*time.Millisecond) {
			return false
		}
	}
	return true
}

// guardTransfer watches a leadership transfer until this node is deposed or accepts entries again. Even a transfer
// that Raft has completed can leave its "transfer in progress" flag stuck (hashicorp/raft#696). Only a restart clears
// the flag, so guardTransfer ends the process if Raft keeps rejecting barriers for that reason.
func (t *leaderTerm) guardTransfer() {
	var guard hraft.TransferGuard
	for t.ctx.Err() == nil {
		err := await(t.ctx, t.raft.Barrier(enqueueTimeout))
		if guard.Hangs(err, time.Now()) {
			t.life.fatal(datadir.ExitFailed, fmt.Errorf("lead in term %d: %w", t.term, hraft.ErrTransferHung))
			return
		}
		if !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return
		}
		loop.Sleep(t.ctx, 100*time.Millisecond)
	}
}
