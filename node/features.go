package node

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/node/config"
)

// A node gossips that it allows the feature levels featureMin to featureMax.
const featureMin = 1

// featureMax applies the operator's hold. To its peers a held node looks like an older version, so one such node
// holds the level under any leader.
func featureMax(c config.Cluster) uint32 {
	if c.MaxFeatureLevel == 0 {
		return fsm.FeatureLevel
	}
	return uint32(min(c.MaxFeatureLevel, fsm.FeatureLevel))
}

// checkCommand runs on the leader. It refuses a command that this binary, or another member's, could not apply.
func (n *Node) checkCommand(b []byte) error {
	if err := fsm.Check(b); err != nil {
		return err
	}
	return n.machine.CheckEnabled(b)
}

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
	machine *fsm.Machine
	cluster featureCluster
	log     *slog.Logger
}

func (f *features) run(ctx context.Context) {
	loop.Every(ctx, featurePoll, f.log, "enable feature", f.step)
}

func (f *features) step(ctx context.Context) error {
	if !f.cluster.IsLeader() {
		return loop.ErrIdle
	}
	if cmd := f.nextCommand(); cmd != nil {
		return f.propose(ctx, cmd)
	}
	return loop.ErrIdle
}

// nextCommand returns the command that the cluster needs next, or nil.
func (f *features) nextCommand() command.Command {
	if _, initialized := f.machine.HashKey(); !initialized {
		return nil
	}
	if level := commonLevel(f.cluster.Members()); level > f.machine.Feature() {
		return command.Feature{Level: level}
	}
	if held := f.machine.Dedup(); held.Bound == 0 {
		bound := command.DedupBound{Bytes: firstDedupBound(held)}
		if f.machine.CheckEnabled(command.Encode(bound)) == nil {
			return bound
		}
	}
	return nil
}

// commonLevel returns the highest level that all members allow, including nonvoters and this node.
func commonLevel(members []cluster.Member) uint64 {
	if len(members) == 0 {
		return 0
	}
	level := uint32(fsm.FeatureLevel)
	for _, m := range members {
		level = min(level, m.FeatureLimit())
	}
	return uint64(level)
}

// firstDedupBound doubles the default until channels with on_full: refuse use at most half of it.
func firstDedupBound(held fsm.DedupInfo) uint64 {
	bound := uint64(fsm.DefaultDedupBound)
	for held.Refusing > bound/2 && bound < fsm.MaxDedupBound {
		bound *= 2
	}
	return bound
}

func (f *features) propose(ctx context.Context, c command.Command) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	res, err := command.Commit[command.PlainResult](ctx, f.cluster, c)
	switch {
	case err != nil:
		return fmt.Errorf("commit %s: %w", c.Kind(), err)
	case res.Status != command.OK:
		f.log.Warn("feature refused", "command", c.Kind().String(), "status", res.Status.String(), "message", res.Message)
	default:
		f.log.Info("feature enabled", "command", c.Kind().String(), "level", f.machine.Feature(), "dedup_bound", f.machine.Dedup().Bound)
	}
	return nil
}
