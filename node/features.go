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

// A node tells its peers that it allows the feature levels featureMin to featureMax.
const featureMin = 1

// featureMax applies the operator's hold. To its peers a held node looks like an older version, so one such node
// holds the level under any leader.
func featureMax(c config.Cluster) uint32 {
	if c.MaxFeatureLevel == 0 {
		return fsm.FeatureLevel
	}
	return uint32(min(c.MaxFeatureLevel, fsm.FeatureLevel))
}

// checkCommand runs on the leader. It rejects a command that this binary, or another member's, could not apply.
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

// features runs on the leader. It raises the cluster's feature level once every member supports it.
type features struct {
	level   func() uint64 // of the cluster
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
	level := commonLevel(f.cluster.Members())
	if level <= f.level() {
		return loop.ErrIdle
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if _, err := command.Commit[command.PlainResult](ctx, f.cluster, command.Feature{Level: level}); err != nil {
		return fmt.Errorf("raise the feature level to %d: %w", level, err)
	}
	f.log.Info("feature level raised", "feature_level", level)
	return nil
}

// commonLevel returns the highest level that all members allow, including nonvoters and this node.
func commonLevel(members []cluster.Member) uint64 {
	if len(members) == 0 {
		return 0
	}
	level := members[0].FeatureLimit()
	for _, m := range members {
		level = min(level, m.FeatureLimit())
	}
	return uint64(level)
}
