package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"penstock/cluster"
	"penstock/cluster/fitness"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/node/audit"
	"penstock/node/config"
)

// nextOwners returns the nodes that appear able to take over the emitters of from. It returns none while
// there is no leader, because no assignment could be committed.
func nextOwners(c releasingCluster, from string) []string {
	if c.Leader() == "" {
		return nil
	}
	return nextOwnersAmong(c.Members(), from)
}

// nextOwnersAmong returns the fit candidates, or the slow ones if there are no others.
func nextOwnersAmong(members []cluster.Member, from string) []string {
	candidates := map[fitness.State][]string{}
	for _, m := range members {
		if m.ID != from && m.Suffrage == "voter" && m.Reachable && m.MayOwn {
			candidates[m.Fitness] = append(candidates[m.Fitness], m.ID)
		}
	}

	if fit := candidates[fitness.Fit]; len(fit) > 0 {
		return fit
	}
	return candidates[fitness.Slow]
}

// vacating wraps the cluster for the API, so that a live node hands over its emitters before losing its vote.
type vacating struct {
	releasingCluster
	first vacancy
}

// Demote implements api.Cluster.
func (v vacating) Demote(ctx context.Context, id string, force bool) error {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.releasingCluster.Demote(ctx, id, force)
}

// Remove implements api.Cluster.
func (v vacating) Remove(ctx context.Context, id string, force bool) (cluster.HistoryLoss, error) {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.releasingCluster.Remove(ctx, id, force)
}

// vacancy moves all emitters off a node that is about to lose its vote.
type vacancy struct {
	members func() []cluster.Member
	// vacate hands the node's emitters to nextOwners, and waits until it owns none or ctx ends.
	vacate func(ctx context.Context, id string, nextOwners []string)
	// limit bounds vacate. It is the time that an emitter may take to stop, on top of the request's timeout.
	limit time.Duration

	// leaving is closed when this node begins to stop. That cancels vacate, because the shutdown waits for the request.
	leaving <-chan struct{}
}

func (n *Node) vacancy() vacancy {
	drain := time.Duration(n.cfg.Drain)
	return vacancy{
		members: func() []cluster.Member {
			if n.cluster.Leader() == "" {
				return nil // nothing could be moved
			}
			return n.cluster.Members()
		},
		vacate:  n.placer.Vacate,
		limit:   handoverGrace(drain) + emitterFlush(drain),
		leaving: n.leaving,
	}
}

// before vacates the node, unless the leader would probably reject the change. It returns the context for the
// change, with the time that ctx originally had left.
func (v vacancy) before(ctx context.Context, id string, force bool) (context.Context, context.CancelFunc) {
	deadline, hasDeadline := ctx.Deadline()
	members := v.members()
	to := nextOwnersAmong(members, id)
	if !hasDeadline || len(to) == 0 || !cluster.MayLoseVote(members, id, force) {
		return context.WithCancel(ctx)
	}

	remaining := time.Until(deadline)
	ctx = context.WithoutCancel(ctx)
	v.bounded(ctx, id, to)
	return context.WithTimeout(ctx, remaining)
}

// bounded calls vacate, and cancels it when the limit passes or this node begins to stop.
func (v vacancy) bounded(ctx context.Context, id string, to []string) {
	ctx, cancel := context.WithTimeout(ctx, v.limit)
	defer cancel()

	go func() {
		select {
		case <-v.leaving:
			cancel()
		case <-ctx.Done():
		}
	}()

	v.vacate(ctx, id, to)
}

const removalPollInterval = 250 * time.Millisecond

// recordRemovals keeps the list of removed nodes in the replicated state up to date while this node leads. The membership
// change and the command that records it are separate log entries, so a new leader may have to add the second.
func (n *Node) recordRemovals(ctx context.Context) {
	loop.Every(ctx, removalPollInterval, n.log, "record removed nodes", func(ctx context.Context) error {
		if !n.cluster.IsLeader() {
			return loop.ErrIdle
		}

		names := n.cluster.RemovedNodes()
		want := command.RemovedNodes{Names: names[:min(len(names), command.MaxRemovedNodes)]}
		slices.Sort(want.Names)
		if slices.Equal(want.Names, n.machine.RemovedNodes()) {
			return loop.ErrIdle
		}

		_, err := command.Commit[command.PlainResult](ctx, n.cluster, want)
		return err
	})
}

// replaceLostVoters gives nodes that lost their disk their vote back, whenever this node leads.
func (n *Node) replaceLostVoters(ctx context.Context) {
	r := &cluster.Replacer{
		Cluster: n.cluster.Cluster,
		After:   time.Duration(n.cfg.Cluster.ReplaceLost),
		Audit:   n.auditReplacement,
	}
	r.Run(ctx)
}

func (n *Node) auditReplacement(ctx context.Context, node, reason string, do func() error) error {
	action := audit.Action{
		Actor:   "node " + n.cfg.Node.ID,
		Name:    "cluster.replace",
		Reason:  reason,
		Targets: []string{node},
	}

	var replaceErr error
	err := n.audit.Do(ctx, action, func([16]byte) (result, detail string) {
		if replaceErr = do(); replaceErr != nil {
			return fsm.AuditUnknown, replaceErr.Error() // Raft may still commit a step
		}
		return fsm.AuditSuccess, ""
	})
	return errors.Join(err, replaceErr)
}

// A node tells its peers that it allows the feature levels featureMin to featureMax.
const featureMin = 1

// featureMax returns the highest feature level that this node allows, which the operator may cap. To its peers a capped
// node looks like an older version, so one such node holds the level back whichever node leads.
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

// featurePollInterval is how often the leader checks for features to enable.
const featurePollInterval = 250 * time.Millisecond

// featureCluster is the part of the cluster that features uses.
type featureCluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	IsLeader() bool
	Members() []cluster.Member
}

// features runs on the leader. It raises the cluster's feature level once every member supports it.
type features struct {
	level   func() uint64 // returns the cluster's current level
	cluster featureCluster
	log     *slog.Logger
}

func (f *features) run(ctx context.Context) {
	loop.Every(ctx, featurePollInterval, f.log, "enable feature", f.step)
}

// step raises the cluster's feature level to the one that all members support. It returns loop.ErrIdle on a follower, or if
// there is nothing to raise.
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
