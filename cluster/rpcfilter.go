package cluster

import (
	"errors"
	"io"

	"github.com/hashicorp/raft"

	"penstock/cluster/hraft"
	"penstock/cluster/replica"
)

var (
	errStale    = errors.New("this node starts anew over an installed snapshot")
	errUnsynced = errors.New("the log is not durable up to there yet")
)

// filterRPC sees each incoming RPC before Raft does, and reports whether it answered it.
//
// A stale instance, one that is about to be replaced (rebuild), must not refuse entries: the leader would take each refusal for a
// missing entry, step back behind the start of its own log, and from there send nothing but snapshots. It gets an error instead, which
// moves no index.
//
// For the same reason a snapshot whose label this log already holds is answered with success and not installed. The leader sends one
// when the answer to the first was lost, and would go on for ever if it were refused; "the log agrees up to the label", which is what
// success tells it, is true.
//
// A node in doubt grants no vote (doubt.go). It says so with Granted false and never with an error, which some take for "granted".
func (c *Cluster) filterRPC(rpc raft.RPC) bool {
	if c.life.phase() != phaseRunning {
		discard(rpc, nil, errStale)
		return true
	}
	if c.filterElection(rpc) {
		return true
	}
	in := c.view.instance()
	req, ok := rpc.Command.(*raft.InstallSnapshotRequest)
	if !ok || in == nil || req.Term < in.raft.CurrentTerm() || !c.replica.Log.Holds(req.LastLogIndex, req.LastLogTerm) {
		return false
	}
	if c.replica.Log.Durable() < req.LastLogIndex { // held, and about to be durable: the leader asks again
		discard(rpc, nil, errUnsynced)
		return true
	}
	c.logger.Info("a snapshot is not needed: the log holds its label", "label", req.LastLogIndex)
	discard(rpc, &raft.InstallSnapshotResponse{Term: in.raft.CurrentTerm(), Success: true}, nil)
	return true
}

func (c *Cluster) filterElection(rpc raft.RPC) bool {
	var candidate replica.Position
	switch q := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		candidate = replica.Position{Index: q.LastLogIndex, Term: q.LastLogTerm}
	case *raft.RequestPreVoteRequest:
		candidate = replica.Position{Index: q.LastLogIndex, Term: q.LastLogTerm}
	case *raft.TimeoutNowRequest:
		if !c.replica.InDoubt() {
			return false
		}
		rpc.Respond(nil, hraft.ErrMuzzled)
		return true
	default:
		return false
	}
	reason := c.votes.mayVote(candidate)
	if reason == nil {
		return false
	}
	c.logger.Debug("vote refused", "reason", reason)
	term := uint64(0)
	if in := c.view.instance(); in != nil {
		term = in.raft.CurrentTerm()
	}
	head := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(c.cfg.NodeID), Addr: []byte(c.cfg.NodeID)}
	if _, pre := rpc.Command.(*raft.RequestPreVoteRequest); pre {
		rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: head, Term: term}, nil)
	} else {
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: head, Term: term}, nil)
	}
	return true
}

// discard answers rpc. What is left of a snapshot is read off the connection first, away from the other RPCs.
func discard(rpc raft.RPC, resp any, err error) {
	if rpc.Reader == nil {
		rpc.Respond(resp, err)
		return
	}
	go func() {
		io.Copy(io.Discard, rpc.Reader)
		rpc.Respond(resp, err)
	}()
}
