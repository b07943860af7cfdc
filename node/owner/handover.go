package owner

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"penstock/delivery"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
)

// A planned move: the leader names an heir (a handover), the owner stops the emitter as it does at any other end, and gives it to
// the heir once nothing of it is under way and all that it knows is committed. So nothing is sent by both. An owner that cannot
// do so in time loses it all the same, as a dead one does. When the heir is gone before that, the leader takes the handover back: the
// owner goes on in its epoch, once what it has stopped has ended.

const (
	// handoverLimit is how long a leader waits for an owner that lives before it gives an emitter to its heir itself. It is above
	// what the end of an emitter may take.
	handoverLimit = 30 * time.Second
	// leaveLimit bounds how long a node that stops tries to give away what it owns, if Deps.Leave does not.
	leaveLimit = 2 * time.Second
	// assignPause is the wait before an assignment is proposed again.
	assignPause = 100 * time.Millisecond
)

// handovers are the emitters that this node is giving away.
type handovers struct {
	begun map[ownership]bool // terms of ownership that this node is ending; owned by the goroutine of Run
	wg    sync.WaitGroup
}

// epochOf names one term of ownership, whatever the version of the channel.
func epochOf(info fsm.EmitterInfo) ownership {
	return ownership{ref: info.EmitterRef, epoch: info.Epoch}
}

// handOver gives away each emitter of this node that has an heir and nothing running. What it has begun to give away it does not
// start again in the same epoch.
func (r *Runners) handOver(ctx context.Context, all []fsm.EmitterInfo) {
	ours := map[ownership]bool{}
	for _, info := range all {
		if info.Owner != r.deps.NodeID {
			continue
		}
		k := epochOf(info)
		ours[k] = true
		if info.NextOwner == "" || r.stopping[k.ref] != nil || r.handovers.begun[k] {
			continue
		}
		r.handovers.begun[k] = true
		r.handovers.wg.Go(func() { r.assignToNextOwner(ctx, info) })
	}
	for k := range r.handovers.begun {
		if !ours[k] {
			delete(r.handovers.begun, k)
		}
	}
}

// assignToNextOwner proposes the assignment to the heir until the emitter is not this node's in this epoch any more. The heir may change
// meanwhile: the one named last gets it. When there is none any more this node takes the emitter itself, in a new epoch: an assignment
// proposed before may still be on its way, and nothing runs here that a new epoch could cut off.
func (r *Runners) assignToNextOwner(ctx context.Context, info fsm.EmitterInfo) {
	for ctx.Err() == nil {
		now, ok := r.deps.Machine.Emitter(info.EmitterRef)
		if !ok || now.Epoch != info.Epoch {
			return
		}
		to := cmp.Or(now.NextOwner, r.deps.NodeID)
		if r.assign(ctx, []command.Assignment{assignment(now, to)}) == nil {
			r.deps.Logger.Info("emitter handed over", "channel", info.Channel, "emitter", info.Emitter, "epoch", info.Epoch, "to", to)
			return
		}
		select {
		case <-time.After(assignPause):
		case <-ctx.Done():
		}
	}
}

func assignment(info fsm.EmitterInfo, node string) command.Assignment {
	return command.Assignment{EmitterRef: info.EmitterRef, Node: node, IfEpoch: info.Epoch}
}

func (r *Runners) assign(ctx context.Context, items []command.Assignment) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := r.deps.Cluster.Propose(ctx, command.Encode(command.Assign{Items: items}))
	return err
}

// leave stops every runner, and then gives what this node owns to nodes that may take it, so that they need not wait until its
// lease is out. What could not say all it knows stays: its outcomes may still be on their way.
func (r *Runners) leave(ctx context.Context) {
	uncommitted := r.stopAll()
	close(r.atRest)
	r.handovers.wg.Wait()
	if r.deps.NextOwners == nil {
		return
	}
	candidates := r.deps.NextOwners()
	if len(candidates) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cmp.Or(r.deps.Leave, leaveLimit))
	defer cancel()
	items := distribute(r.deps.Machine.Emitters(), r.deps.NodeID, candidates, uncommitted)
	if len(items) == 0 {
		return
	}
	if err := r.assign(ctx, items); err != nil {
		r.deps.Logger.Info("emitters not handed over", "emitters", len(items), "error", err)
		return
	}
	r.deps.Logger.Info("emitters handed over", "emitters", len(items))
}

// distribute gives each emitter of a node to the heir it has, or to the emptiest of the heirs.
func distribute(all []fsm.EmitterInfo, from string, candidates []string, except map[delivery.EmitterRef]bool) (items []command.Assignment) {
	load := map[string]int{}
	for _, e := range all {
		load[cmp.Or(e.NextOwner, e.Owner)]++
	}
	for _, e := range all {
		if e.Owner != from || except[e.EmitterRef] {
			continue
		}
		to := e.NextOwner
		if !slices.Contains(candidates, to) {
			to = slices.MinFunc(candidates, func(a, b string) int { return cmp.Or(cmp.Compare(load[a], load[b]), cmp.Compare(a, b)) })
			load[to]++
		}
		items = append(items, assignment(e, to))
	}
	return items
}

// stopAll stops every runner at once, so that the slowest flush bounds the whole and not their sum. It gives those that have
// outcomes which are not committed.
func (r *Runners) stopAll() (uncommitted map[delivery.EmitterRef]bool) {
	close(r.hurry)
	for _, run := range r.running {
		run.cancel(nil)
	}
	uncommitted = map[delivery.EmitterRef]bool{}
	for k, run := range r.running {
		if r.endedUncommitted(run) {
			uncommitted[k.ref] = true
		}
	}
	for at, run := range r.stopping {
		if r.endedUncommitted(run) {
			uncommitted[at] = true
		}
	}
	return uncommitted
}

// endedUncommitted waits until a runner has ended with the node, whatever it was told to stop for, and tells whether it has outcomes that
// are not committed. Then the node has not drained, unless the epoch is over: what a moved emitter could not say its next owner finds
// pending.
func (r *Runners) endedUncommitted(run *runner) bool {
	<-run.done
	if !run.uncommitted {
		return false
	}
	now, ok := r.deps.Machine.Emitter(run.info.EmitterRef)
	if ok && now.Epoch == run.info.Epoch {
		r.notDrained.Store(true)
	}
	return true
}

// Vacate hands over everything a node owns to others, before it loses its vote, and waits until it has nothing left or ctx ends. It
// may be called on any node.
func (p *Placer) Vacate(ctx context.Context, node string, candidates []string) {
	ctx, cancel := context.WithTimeout(ctx, handoverLimit)
	defer cancel()
	asked := map[ownership]bool{}
	for {
		changed := p.Machine.Changed()
		var due []emit.Assignment
		owns := false
		all := p.Machine.Emitters()
		for _, a := range distribute(all, node, candidates, nil) {
			owns = true
			k := ownership{ref: a.EmitterRef, epoch: a.IfEpoch}
			if !asked[k] {
				asked[k] = true
				due = append(due, emit.Assignment{
					EmitterRef: a.EmitterRef, Node: a.Node, IfEpoch: a.IfEpoch, Handover: true,
				})
			}
		}
		if !owns {
			return
		}
		if len(due) > 0 && p.propose(ctx, due) != nil {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
			p.Logger.Warn("emitters not handed over in time", "peer", node)
			return
		}
	}
}
