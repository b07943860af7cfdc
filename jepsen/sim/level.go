package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/fsm"
)

const (
	unpinName = "unpin-level"

	// pinnedLevel is the feature level of the last release. A plan with the step unpinName stays there until that step.
	pinnedLevel = fsm.FeatureLevel - 1
	// restartGap is the time between the restarts that follow the step.
	restartGap = 3 * time.Second
)

// unpinKind removes cluster.max_feature_level from the configuration of all nodes. Each node takes that when it restarts, so the
// level rises under load, after the last of them.
var unpinKind = kind{
	name:     unpinName,
	targets:  func(plan) []string { return []string{"all"} },
	do:       unpin,
	harmless: true,
}

// drawUpgrade gives the step to one plan in three, and lets a rolling restart follow it.
func (p *plan) drawUpgrade() {
	d := newDice(p.Seed ^ 1<<56) // its own dice, so that it does not shift the other draws
	if !d.oneIn(3) {
		return
	}

	at := d.upTo(p.Time / 2)
	p.Steps = append(p.Steps, step{At: at, Kind: unpinName, Target: "all", Seed: d.Uint64()})
	for _, i := range d.Perm(p.Nodes) {
		at += restartGap
		p.Steps = append(p.Steps, step{At: at, For: d.upTo(time.Second), Kind: "restart", Target: fmt.Sprint("n", i+1), Seed: d.Uint64()})
	}
	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
}

func (p plan) beginsPinned() bool {
	return slices.ContainsFunc(p.Steps, func(s step) bool { return s.Kind == unpinName })
}

// pinned reports whether a node that starts now keeps the feature level from rising.
func (r *run) pinned() bool { return r.plan.beginsPinned() && !r.unpinned.Load() }

// remembersDiscards reports whether the cluster has certainly reached the level from which it remembers discarded events.
func (a *action) remembersDiscards() bool {
	const level = 2
	return a.hasLevel(a.ctx, level)
}

// hasLevel returns false if the leader doesn't respond.
func (r *run) hasLevel(ctx context.Context, level uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	s, err := r.leaderStatus(ctx)
	return err == nil && s.FeatureLevel >= level
}

func unpin(a *action) {
	ctx, cancel := context.WithTimeout(a.ctx, 100*time.Millisecond)
	defer cancel()
	if s, err := a.leaderStatus(ctx); err == nil && s.FeatureLevel != pinnedLevel {
		a.violation(a.Target, "the feature level is %d, although it is pinned at %d", s.FeatureLevel, pinnedLevel)
	}

	a.unpinned.Store(true)
	a.confirm("nodes start without a pin")
}

// awaitLevel requires the highest feature level, unless a lost voter or a pinned node may hold it back.
func (r *run) awaitLevel() {
	runsPinned := func(h *host) bool {
		p := h.running()
		return p != nil && p.pinned
	}
	if r.lost.Load() != nil || slices.ContainsFunc(r.hosts, runsPinned) {
		return
	}

	raised := r.within("feature level raised", healthTimeout, func(ctx context.Context) error {
		s, err := r.leaderStatus(ctx)
		if err == nil && s.FeatureLevel != fsm.FeatureLevel {
			return fmt.Errorf("the level is %d, with the members %+v", s.FeatureLevel, s.Members)
		}
		return err
	})
	if raised && r.plan.beginsPinned() {
		r.reach(levelRaisedUnderLoad)
	}
}
