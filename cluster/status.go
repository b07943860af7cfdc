package cluster

import (
	"math"
	"strings"
	"time"

	"penstock/cluster/fitness"
)

// Status is this node's view of its own state.
type Status struct {
	NodeID, ClusterName string
	ClusterID           string   // hex; empty before there is a cluster
	Supersedes          []string // the ids that the cluster had before its recoveries

	// State is starting, follower, candidate, leader or closed.
	State string
	// Waiting describes the obstacle that holds up startup, and names missing nodes.
	Waiting string

	// Outside means that this node has not been added to the cluster yet.
	Outside bool
	// Replacing means that this node has a new voter id, which has not taken the place of the old one yet.
	Replacing bool
	// MajorityLost holds advice for the operator if too many voters have lost their data.
	MajorityLost string

	// ForeignSeeds are the seeds that belong to another cluster of the same name, and WaitingSeeds those that run but
	// have not been added to this cluster. Both are as of the last round of hellos, and must not be modified.
	ForeignSeeds, WaitingSeeds []Seed

	// Ready means that this node has caught up once since its start, and knows a leader.
	Ready       bool
	Leader      string
	LeaderSince time.Time
	Term        uint64

	// AppliedIndex counts Raft's own entries as applied, although they never reach the state machine.
	CommitIndex, AppliedIndex uint64
	// Behind means that a committed command waits for the state machine.
	Behind bool
	// HandedIndex is the last entry that Raft passed to the state machine. It also moves while old entries are
	// skipped.
	HandedIndex uint64

	FirstIndex, LastIndex, BaseIndex uint64
	Floor, Horizon                   uint64
	SnapshotIndex                    uint64

	Fsync   time.Duration // the typical duration of the node's recent fsyncs, or 0 if it is idle
	Fitness fitness.State // as the leader judges this node

	Lease           bool
	Incarnation     uint64
	PayloadComplete bool
	InDoubt         bool   // it may lack entries that it acknowledged, and neither votes nor leads
	DamagedEntries  uint64 // of the log, not repaired yet
	Installs        uint64 // snapshots received and installed since this process started

	RaftAddr, GossipAddr string
	InFlightBytes        int64
}

// Status returns the status as of now.
func (c *Cluster) Status() Status {
	s := Status{
		NodeID:        c.cfg.NodeID,
		ClusterName:   c.cfg.Name,
		RaftAddr:      c.net.raftAddr,
		GossipAddr:    c.net.gossipAddr,
		Floor:         c.replica.State.Floor(),
		Horizon:       c.replica.State.Horizon(),
		Lease:         c.lease.Valid(),
		Fsync:         c.replica.Log.FsyncTime(),
		Fitness:       c.view.assessments()[c.replica.VoterID()].Fitness,
		Ready:         c.caughtUp.Load(),
		InFlightBytes: c.inFlight.Used(),
		Installs:      c.installs.Load(),
	}
	s.Incarnation = c.replica.Identity.Get().Incarnation
	for _, id := range c.replica.Identity.Get().Supersedes {
		s.Supersedes = append(s.Supersedes, id.String())
	}
	if !c.replica.ClusterID().IsZero() {
		s.ClusterID = c.replica.ClusterID().String()
	}

	c.view.st.Lock()
	s.State = strings.ToLower(c.view.st.state.String())
	s.Leader = c.view.st.leader
	s.LeaderSince = c.view.st.leaderSince
	s.Term = c.view.st.term
	s.ForeignSeeds = c.view.st.foreignSeeds
	s.WaitingSeeds = c.view.st.waitingSeeds
	s.Outside = c.view.st.outside && s.Leader == "" // it may have been joined since the last hello
	if s.Leader == "" {
		s.Replacing = c.view.st.displaced
		s.MajorityLost = c.view.st.majorityLost
	}
	c.view.st.Unlock()

	if in := c.view.instance(); in != nil {
		own := seatOf(in.raft.GetConfiguration().Configuration().Servers, c.cfg.NodeID)
		s.Replacing = s.Replacing || (len(own) > 0 && own.oldest() != c.replica.VoterID())
	}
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
	s.InDoubt = c.replica.InDoubt()
	s.DamagedEntries = c.replica.LostEntries()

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

// Applied returns Status().AppliedIndex.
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

// LeaderSince returns the time when this node learned of the current leader.
func (c *Cluster) LeaderSince() time.Time {
	c.view.st.Lock()
	defer c.view.st.Unlock()
	return c.view.st.leaderSince
}

// Changed returns a channel that is closed at the next change of leadership, members or owner lease. Get it before
// reading those.
func (c *Cluster) Changed() <-chan struct{} { return c.view.changed.Wait() }

// RaftAddr returns the advertised Raft address.
func (c *Cluster) RaftAddr() string { return c.net.raftAddr }

// GossipAddr returns the advertised gossip address.
func (c *Cluster) GossipAddr() string { return c.net.gossipAddr }

// ClusterID returns the cluster's id once there is one.
func (c *Cluster) ClusterID() (id [16]byte, ok bool) {
	id = c.replica.ClusterID()
	return id, id != [16]byte{}
}

// Replicated returns the last index that the followers in step with this leader have. On a follower it returns
// math.MaxUint64.
func (c *Cluster) Replicated() uint64 {
	if t := c.view.leaderTerm(); t != nil {
		return t.trans.Replicated()
	}
	return math.MaxUint64
}
