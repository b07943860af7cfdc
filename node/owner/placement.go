package owner

import (
	"context"
	"log/slog"
	"time"

	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
)

// placementInterval is how often a leader looks whether an emitter needs another owner.
const placementInterval = 200 * time.Millisecond

// Members tells a leader whom emitters may be given to; ok is false on a node that must not assign: a follower, or a
// leader that has not yet waited out the leases its predecessor granted.
type Members func() (nodes []emit.Node, ok bool)

// Placer gives every emitter an owner while this node leads.
type Placer struct {
	Machine *fsm.Machine
	Cluster Cluster
	Members Members
	Logger  *slog.Logger

	// Owned by Run: whether the last proposal failed, which is logged once; since when the load has been uneven; and since when an
	// owner has been asked to hand an emitter over.
	failing     bool
	unevenSince time.Time
	asked       map[ownership]time.Time
}

// unevenFor is how long the load must have been uneven before emitters are moved for it alone: a node that stops has told so by
// then, and is given nothing more.
const unevenFor = 1500 * time.Millisecond

// Run looks every placementInterval until ctx ends.
func (p *Placer) Run(ctx context.Context) {
	tick := time.NewTicker(placementInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if assignments := p.plan(time.Now()); len(assignments) > 0 {
			p.note(ctx, p.propose(ctx, assignments), len(assignments))
		}
	}
}

// note logs when proposals begin to fail.
func (p *Placer) note(ctx context.Context, err error, emitters int) {
	if err != nil && !p.failing && ctx.Err() == nil {
		p.Logger.Warn("owners not assigned", "emitters", emitters, "error", err)
	}
	p.failing = err != nil
}

func (p *Placer) plan(now time.Time) []emit.Assignment {
	nodes, ok := p.Members()
	if !ok {
		p.unevenSince, p.asked = time.Time{}, nil
		return nil
	}
	emitters := p.Machine.Emitters()
	if len(emitters) == 0 {
		return nil
	}
	placed := make([]emit.Placement, len(emitters))
	for i, e := range emitters {
		placed[i] = emit.Placement{EmitterRef: e.EmitterRef, Owner: e.Owner, NextOwner: e.NextOwner, Epoch: e.Epoch}
	}
	if late := p.late(emitters, nodes, now); len(late) > 0 {
		return late
	}
	plan := emit.Place(placed, nodes)
	switch {
	case len(plan) == 0 || !plan[0].Rebalance:
		p.unevenSince = time.Time{}
	case p.unevenSince.IsZero():
		p.unevenSince = now
	}
	if len(plan) > 0 && plan[0].Rebalance && now.Sub(p.unevenSince) < unevenFor {
		return nil
	}
	return plan
}

// late gives the emitters to their heirs whose owners live and have not handed them over in time.
func (p *Placer) late(emitters []fsm.EmitterInfo, nodes []emit.Node, now time.Time) (due []emit.Assignment) {
	lives := map[string]bool{}
	for _, n := range nodes {
		lives[n.ID] = n.Live
	}
	asked := map[ownership]time.Time{}
	for _, e := range emitters {
		if e.NextOwner == "" || !lives[e.Owner] {
			continue
		}
		k := epochOf(e)
		since, ok := p.asked[k]
		if !ok {
			since = now
		}
		asked[k] = since
		if now.Sub(since) >= handoverLimit {
			p.Logger.Warn("emitter not handed over in time, it moves", "channel", e.Channel, "emitter", e.Emitter, "owner", e.Owner, "to", e.NextOwner)
			due = append(due, emit.Assignment{EmitterRef: e.EmitterRef, Node: e.NextOwner, IfEpoch: e.Epoch})
		}
	}
	p.asked = asked
	return due
}

// propose commits the assignments. Losing the race against a change of state is normal: each carries the epoch it was
// planned on, the state machine refuses a stale one, and the next look plans anew.
func (p *Placer) propose(ctx context.Context, assignments []emit.Assignment) error {
	var now, later []command.Assignment
	for _, a := range assignments {
		item := command.Assignment{EmitterRef: a.EmitterRef, Node: a.Node, IfEpoch: a.IfEpoch}
		if a.Handover {
			later = append(later, item)
		} else {
			now = append(now, item)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var err error
	if len(now) > 0 {
		_, err = p.Cluster.Propose(ctx, command.Encode(command.Assign{Items: now}))
	}
	if len(later) > 0 && err == nil {
		_, err = p.Cluster.Propose(ctx, command.Encode(command.Handover{Items: later}))
	}
	return err
}
