package node

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster"
	"penstock/cluster/replica"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/mutant"
	"penstock/node/dispatch/owner"
	"penstock/wal"
)

// stateMachine adapts fsm.Machine for the cluster.
type stateMachine struct{ *fsm.Machine }

// Snapshot implements replica.StateMachine.
func (s stateMachine) Snapshot() (replica.Snapshot, error) {
	snap, err := s.Machine.Snapshot()
	if err != nil {
		return nil, err
	}
	return snap, nil
}

// repairableLog adapts wal.Log for the cluster.
type repairableLog struct{ *wal.Log }

var _ replica.Log = repairableLog{}

// Damage implements replica.Log.
func (l repairableLog) Damage() []replica.LogDamage {
	list := l.Log.Damage()
	out := make([]replica.LogDamage, len(list))
	for i, d := range list {
		out[i] = replica.LogDamage{
			First: d.First, Last: d.Last, OpenEnd: d.OpenEnd, Known: d.Known, Term: d.Term, PayloadCRC: d.PayloadCRC,
			Hole: d.Kind == wal.DamageHole, Text: d.String(),
		}
	}
	return out
}

// Recovered implements replica.Log.
func (l repairableLog) Recovered() (mark uint64, short bool) {
	r := l.Recovery()
	return r.MarkIndex, r.Short
}

// Recheck implements replica.Log.
func (l repairableLog) Recheck(ctx context.Context, index uint64) error {
	_, err := l.Log.Recheck(ctx, index)
	return err
}

// minScrubRate is the minimum scrub rate in bytes per second, so that a small log finishes quickly.
const minScrubRate = 8 << 20

// Scrub implements replica.Log.
func (l repairableLog) Scrub(ctx context.Context, within time.Duration) error {
	rate := int64(float64(l.Stats().RetainedBytes) / within.Seconds())
	_, err := l.Log.Scrub(ctx, max(rate, minScrubRate))
	return err
}

// readableLog adapts wal.Log for readers. Reading a damaged entry starts its repair in the background.
type readableLog struct {
	*wal.Log
	repair func(index uint64)
}

// GetLog implements logread.Log.
func (l readableLog) GetLog(index uint64, out *raft.Log) error {
	err := l.Log.GetLog(index, out)
	var damage *wal.DamageError
	if errors.As(err, &damage) {
		l.repair(index)
	}
	return err
}

// members adapts the cluster's membership for emitter placement.
func members(c *cluster.Cluster) owner.Members {
	return func() ([]emit.Node, bool) {
		nodes, mayMove := c.Owners()
		if len(nodes) == 0 {
			return nil, false
		}
		unfit := map[string]bool{}
		for _, m := range c.Members() {
			unfit[m.ID] = unfitOwner(&m)
		}
		out := make([]emit.Node, len(nodes))
		for i, n := range nodes {
			out[i] = emit.Node{ID: n.ID, Live: n.Live, Silent: n.Silent, Eligible: n.Eligible && !unfit[n.ID]}
		}
		return out, mayMove
	}
}

// unfitOwner reports whether a member has declared that it cannot own emitters.
func unfitOwner(m *cluster.Member) bool {
	var r reported
	return len(m.Extra) > 0 && json.Unmarshal(m.Extra, &r) == nil && (r.VolumeFails || r.Leaving)
}

// lease adapts the cluster's owner lease to emit.Lease.
type lease struct{ cluster *cluster.Cluster }

func leaseOf(c *cluster.Cluster) emit.Lease { return lease{c} }

// Valid implements emit.Lease.
func (l lease) Valid() bool { return mutant.On(mutant.EmitOldEpoch) || l.cluster.Lease().Valid() }

// Lost implements emit.Lease.
func (l lease) Lost() <-chan struct{} {
	if mutant.On(mutant.EmitOldEpoch) {
		return nil
	}
	return l.cluster.Lease().Lost()
}
