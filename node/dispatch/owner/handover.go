package owner

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// A handover moves an emitter away from a live owner. Simply assigning it to another node would go wrong in two ways. The
// owner holds a valid lease, so it would keep sending until it had applied the assignment. And the new epoch would make the
// state machine reject the outcomes of its last attempts, which the next owner would then repeat. So the owner, which alone
// knows when it has stopped, is the one to end its epoch:
//
//  1. The leader commits a Handover, which names the next owner but leaves the owner and the epoch as they are.
//  2. The owner applies it and cancels the runner (reconcileChannel). The emitter starts no more attempts, gives the running
//     ones a grace period, and commits their outcomes (emit/stop.go).
//  3. Once the runner has exited, the owner commits an Assign (handOver), which starts the next epoch.
//  4. The next owner applies the Assign and starts. The outcomes precede it in the log, so it knows what was delivered.
//
// If the next owner becomes unavailable, the leader names another one, or cancels the handover by naming the current owner.
// That owner then restarts the emitter: in the same epoch if it has not begun step 3, and otherwise in a new one. A node that
// is shutting down needs no step 1, and assigns its emitters by itself (leave).
//
// A handover avoids duplicates only if the attempts end within the grace period and their outcomes commit in time. Otherwise
// the next owner repeats them. If the owner dies, its emitters move once it has been silent for moveAfter. If it stays live
// but does not finish within handoverLimit, the leader forces the assignment without waiting for the lease (Placer.late). An
// owner that has not even applied the Handover by then can still start attempts, and only its outcomes are fenced.

const (
	// handoverLimit is how long the leader waits before it forces a handover. It must exceed the time that an
	// emitter may take to stop.
	handoverLimit = 30 * time.Second
	// leaveLimit is the default for Deps.Leave.
	leaveLimit = 2 * time.Second
	// assignPause is the wait before an assignment is proposed again.
	assignPause = 100 * time.Millisecond
)

// handovers tracks the emitters that this node is handing over.
type handovers struct {
	begun map[ownership]bool // owned by the goroutine of Run
	wg    sync.WaitGroup
}

// handOver starts the assignment of each stopped emitter of the channels that has a next owner. From then on, the emitter
// never runs here again in the same epoch, because the assignment may commit at any moment, even after its proposal has
// timed out.
func (r *Runners) handOver(ctx context.Context, channels []uint64) {
	var stopped []fsm.Ownership
	for _, channel := range channels {
		for _, info := range r.owned[channel] {
			k := ownershipOf(info)

			// A runner that is still stopping may have outcomes to commit, which the new epoch would reject.
			if info.NextOwner == "" || r.stopping[k.ref] != nil || r.handovers.begun[k] {
				continue
			}
			r.handovers.begun[k] = true
			stopped = append(stopped, info)
		}
	}

	if len(stopped) > 0 {
		r.handovers.wg.Go(func() { r.assignToNextOwners(ctx, stopped) })
	}
}

// assignToNextOwners proposes the assignments to the latest next owners until it succeeds or the epochs end. If
// a handover was cancelled, this node assigns the emitter to itself. The new epoch invalidates any earlier
// proposal still in flight, and interrupts nothing because the emitter is stopped.
func (r *Runners) assignToNextOwners(ctx context.Context, stopped []fsm.Ownership) {
	for ctx.Err() == nil {
		var items []command.Assignment
		var infos []fsm.Ownership
		for _, info := range stopped {
			if now, ok := r.deps.Machine.Ownership(info.Ref); ok && now.Epoch == info.Epoch {
				items = append(items, assignment(now, cmp.Or(now.NextOwner, r.deps.NodeID)))
				infos = append(infos, info)
			}
		}

		if r.assign(ctx, items) == nil {
			for i, info := range infos {
				r.deps.Logger.Info(info.Kind+" handed over", "channel", info.Channel, info.Kind, info.Name, "epoch", info.Epoch, "to", items[i].Node)
			}
			return
		}
		loop.Sleep(ctx, assignPause)
	}
}

func assignment(info fsm.Ownership, node string) command.Assignment {
	return command.Assignment{EmitterRef: info.Ref, Node: node, IfEpoch: info.Epoch}
}

func (r *Runners) assign(ctx context.Context, items []command.Assignment) error {
	return commitMoves[command.Assign](ctx, r.deps.Cluster, items)
}

// movesPerCommand keeps a command far below the cluster's size limit.
const movesPerCommand = 16_384

// commitMoves commits the items in as few commands as possible.
func commitMoves[C interface {
	command.Assign | command.Handover
	command.Command
}](ctx context.Context, cluster Cluster, items []command.Assignment) error {
	for part := range slices.Chunk(items, movesPerCommand) {
		callCtx, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := command.Commit[command.PlainResult](callCtx, cluster, C{Items: part})
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// leave stops all runners and assigns their emitters to other nodes, which then need not wait for the lease
// to expire. It skips emitters with uncommitted outcomes, because those may still commit.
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
	items := distribute(r.deps.Machine.Ownerships(), r.deps.NodeID, candidates, uncommitted)
	if len(items) == 0 {
		return
	}

	if err := r.assign(ctx, items); err != nil {
		r.deps.Logger.Info("emitters not handed over", "emitters", len(items), "error", err)
		return
	}
	r.deps.Logger.Info("emitters handed over", "emitters", len(items))
}

// distribute assigns each emitter of a node to its next owner, or else to the least loaded candidate.
func distribute(all []fsm.Ownership, from string, candidates []string, except map[delivery.EmitterRef]bool) (items []command.Assignment) {
	load := newSpread(candidates)
	for _, e := range all {
		load.add(placement{EmitterRef: e.Ref}, cmp.Or(e.NextOwner, e.Owner), 1)
	}

	for _, e := range all {
		if e.Owner != from || except[e.Ref] {
			continue
		}
		to := e.NextOwner
		if !slices.Contains(candidates, to) {
			to = load.give(placement{EmitterRef: e.Ref})
		}
		items = append(items, assignment(e, to))
	}
	return items
}

// stopAll stops all runners in parallel and returns the emitters with uncommitted outcomes.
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

// endedUncommitted waits for a runner and reports whether it left uncommitted outcomes. If so, it marks the
// node as not drained, unless the emitter has moved: the new owner then makes those deliveries again.
func (r *Runners) endedUncommitted(run *runner) bool {
	<-run.done
	if !run.uncommitted {
		return false
	}

	now, ok := r.deps.Machine.Ownership(run.info.Ref)
	if ok && now.Epoch == run.info.Epoch {
		r.notDrained.Store(true)
	}
	return true
}

// Vacate hands over all emitters of a node that is about to lose its vote. It waits until the node owns none,
// ctx ends or handoverLimit passes. It may be called on any node.
func (p *Placer) Vacate(ctx context.Context, node string, candidates []string) {
	ctx, cancel := context.WithTimeout(ctx, handoverLimit)
	defer cancel()

	asked := map[ownership]bool{}
	for {
		changed := p.Machine.SetupChanged()
		var due []move
		owns := false
		all := p.Machine.Ownerships()
		for _, a := range distribute(all, node, candidates, nil) {
			owns = true
			k := ownership{ref: a.EmitterRef, epoch: a.IfEpoch}
			if !asked[k] {
				asked[k] = true
				due = append(due, move{
					EmitterRef: a.EmitterRef,
					Node:       a.Node,
					IfEpoch:    a.IfEpoch,
					Handover:   true,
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
