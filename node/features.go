package node

import (
	"context"
	"log/slog"
	"time"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
)

// This binary supports the feature levels featureMin to fsm.FeatureLevel, and gossips that range.
const featureMin = 1

// featurePoll is how often the leader checks for features to enable.
const featurePoll = 250 * time.Millisecond

// featureCluster is the part of the cluster that features uses.
type featureCluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	IsLeader() bool
	Members() []cluster.Member
}

// features runs on the leader. It raises the cluster's feature level once every member supports it, and then
// sets the initial dedup bound.
type features struct {
	nodeID  string
	machine *fsm.Machine
	cluster featureCluster
	log     *slog.Logger

	failing bool // owned by run: the last proposal failed, which is logged once
}

func (f *features) run(ctx context.Context) {
	tick := time.NewTicker(featurePoll)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if !f.cluster.IsLeader() {
			continue
		}
		if cmd := f.lacking(); cmd != nil {
			f.propose(ctx, cmd)
		}
	}
}

// lacking returns the command that the cluster needs next, or nil.
func (f *features) lacking() command.Command {
	_, initialized := f.machine.HashKey()
	switch {
	case !initialized:
		return nil
	case f.machine.Feature() < fsm.FeatureLevel:
		if !f.allKnow(fsm.FeatureLevel) {
			return nil
		}
		return command.Feature{Level: fsm.FeatureLevel}
	case f.machine.Dedup().Bound == 0:
		return command.DedupBound{Bytes: firstDedupBound(f.machine.Dedup())}
	}
	return nil
}

// allKnow reports whether every member is known to support level. A silent member may run an older release.
func (f *features) allKnow(level uint32) bool {
	for _, m := range f.cluster.Members() {
		if m.ID != f.nodeID && m.FeatureMax < level {
			return false
		}
	}
	return true
}

// firstDedupBound doubles the default until channels with on_full: refuse use at most half of it.
func firstDedupBound(held fsm.DedupInfo) uint64 {
	bound := uint64(fsm.DefaultDedupBound)
	for held.Refusing > bound/2 && bound < fsm.MaxDedupBound {
		bound *= 2
	}
	return bound
}

func (f *features) propose(ctx context.Context, c command.Command) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	answer, err := f.cluster.Propose(ctx, command.Encode(c))
	if err != nil {
		if !f.failing && ctx.Err() == nil {
			f.log.Warn("cannot enable feature", "command", c.Kind().String(), "error", err)
		}
		f.failing = true
		return
	}
	f.failing = false
	res, err := command.DecodePlainResult(answer)
	switch {
	case err != nil || res.Status != command.OK:
		f.log.Warn("feature refused", "command", c.Kind().String(), "status", res.Status.String(), "message", res.Message, "error", err)
	default:
		f.log.Info("feature enabled", "command", c.Kind().String(), "level", f.machine.Feature(), "dedup_bound", f.machine.Dedup().Bound)
	}
}
