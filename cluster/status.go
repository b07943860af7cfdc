package cluster

import (
	"strings"
	"time"
)

// Status is this node as it sees itself.
type Status struct {
	NodeID, ClusterName string
	ClusterID           string // hex; empty before there is a cluster
	// State is starting, follower, candidate, leader or closed.
	State string
	// Waiting says what a starting node waits for, naming who is missing.
	Waiting string
	// Outside: the others have members, and this node is not among them yet. It has no leader until it is joined.
	Outside bool
	// Ready: this node applied, once since its start, everything committed until then, and knows a leader.
	Ready       bool
	Leader      string
	LeaderSince time.Time
	Term        uint64

	// AppliedIndex is up to where the state follows the commits: what Raft commits for itself never reaches the state machine and counts as applied.
	CommitIndex, AppliedIndex uint64
	// Behind: a committed command is known to wait for the state machine.
	Behind bool
	// HandedIndex is up to where Raft took the log for the state machine. It moves, and AppliedIndex does not, while a start or an installation
	// passes over what the state holds already.
	HandedIndex uint64

	FirstIndex, LastIndex, BaseIndex uint64
	Floor, Horizon                   uint64
	SnapshotIndex                    uint64
	Lease                            bool
	Incarnation                      uint64
	PayloadComplete                  bool
	CatchingUp                       uint64 // the index an installation must still reach; 0 for none
	InDoubt                          bool   // it may lack entries that it acknowledged, and neither votes nor leads
	DamagedEntries                   uint64 // of the log, not repaired yet
	Installs                         uint64 // snapshots received and installed since this process started
	RaftAddr, GossipAddr             string
	InFlightBytes                    int64
}

// Status gives the status as of now.
func (c *Cluster) Status() Status {
	s := Status{
		NodeID: c.cfg.NodeID, ClusterName: c.cfg.Name, RaftAddr: c.net.raftAddr, GossipAddr: c.net.gossipAddr,
		Floor: c.replica.State.Floor(), Horizon: c.replica.State.Horizon(), Lease: c.lease.Valid(), Ready: c.caughtUp.Load(), InFlightBytes: c.inFlight.used.Load(),
		Installs: c.installs.Load(),
	}
	s.Incarnation = c.replica.Identity.Get().Incarnation
	if !c.replica.ClusterID().IsZero() {
		s.ClusterID = c.replica.ClusterID().String()
	}
	c.view.st.Lock()
	s.State, s.Leader, s.LeaderSince, s.Term = strings.ToLower(c.view.st.state.String()), c.view.st.leader, c.view.st.leaderSince, c.view.st.term
	s.Outside = c.view.st.outside && s.Leader == "" // it may have been joined since the last hello
	c.view.st.Unlock()
	_, s.Waiting = c.life.progress()
	s.Ready = s.Ready && s.Leader != ""
	s.AppliedIndex, _ = c.replica.State.Applied()
	s.FirstIndex, _ = c.replica.Log.FirstIndex()
	s.LastIndex, _ = c.replica.Log.LastIndex()
	s.BaseIndex, _ = c.replica.Log.Base()
	if m := c.replica.Snapshots.Newest(); m != nil {
		s.SnapshotIndex = m.StateIndex
	}
	s.PayloadComplete, _ = c.view.payloadComplete()
	s.InDoubt, s.DamagedEntries = c.replica.InDoubt(), c.replica.LostEntries()
	if m := c.replica.Snapshots.Pending(); m != nil {
		s.CatchingUp = m.Until
	}
	switch in := c.view.instance(); {
	case c.life.ctx.Err() != nil:
		s.State = "closed"
	case in == nil:
		s.State = "starting"
	default:
		s.CommitIndex = min(in.raft.CommitIndex(), c.replica.Log.Durable())
		s.HandedIndex = in.raft.AppliedIndex()
		s.AppliedIndex, s.Behind = c.view.appliedThrough(s.AppliedIndex, s.CommitIndex)
	}
	return s
}

// Applied is the index through which every command is applied here. Behind the last command it counts Raft's own entries too, as Status does:
// whoever has read all up to it has read all there is.
func (c *Cluster) Applied() uint64 {
	applied, _ := c.replica.State.Applied()
	if in := c.view.instance(); in != nil {
		applied, _ = c.view.appliedThrough(applied, min(in.raft.CommitIndex(), c.replica.Log.Durable()))
	}
	return applied
}

// Leader returns the id of the leader as far as this node knows, or "".
func (c *Cluster) Leader() string { return c.view.leader() }

// IsLeader reports whether this node leads and accepts proposals.
func (c *Cluster) IsLeader() bool { return c.view.readyTerm() != nil }

// LeaderSince gives when this node first knew of the present leader in its term.
func (c *Cluster) LeaderSince() time.Time {
	c.view.st.Lock()
	defer c.view.st.Unlock()
	return c.view.st.leaderSince
}

// Changed gives a channel that is closed when leadership, members or the lease change. Take it, look, then wait; ask again after.
func (c *Cluster) Changed() <-chan struct{} { return c.view.changed.Wait() }

// RaftAddr and GossipAddr are the addresses the others are told.
func (c *Cluster) RaftAddr() string { return c.net.raftAddr }

func (c *Cluster) GossipAddr() string { return c.net.gossipAddr }

// ClusterID gives the cluster's id once there is one.
func (c *Cluster) ClusterID() (id [16]byte, ok bool) {
	id = c.replica.ClusterID()
	return id, id != [16]byte{}
}
