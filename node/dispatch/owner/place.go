package owner

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"penstock/internal/delivery"
)

// moveAfter is how long an owner with an expired lease must be silent before its emitters move. It must exceed the
// owner lease, because a node that has merely stopped reporting is not Live either. It must be below missPause in
// package cluster.
const moveAfter = 5 * time.Second

// placement is the ownership of an emitter. Owner is "" if it has none. NextOwner is set during a handover.
type placement struct {
	delivery.EmitterRef
	Owner, NextOwner string
	Epoch            uint64
	Busy             bool // see workload

	// These are set only for a relocated emitter, which balancing leaves where it is.
	Home       string   // its owner before the relocation
	FailedFrom []string // the nodes to avoid if it needs a new owner
	Relocating bool     // the pending handover is a relocation
}

// Node is a node as the leader sees it.
type Node struct {
	ID string
	// Live means that its lease has not expired, and that it has reported recently.
	Live bool
	// Silent is the time since the leader last granted it a lease, or cleared it to get one.
	Silent time.Duration
	// Eligible means that it may own emitters: it is a voter with all payloads and a working volume, and is
	// neither leaving nor slow. A live node that is not eligible hands over its emitters.
	Eligible bool
}

// move gives an emitter to a node, if its epoch is still IfEpoch.
type move struct {
	delivery.EmitterRef
	Node    string
	IfEpoch uint64
	// Handover means that the owner is alive and finishes its attempts before Node starts. A handover to the
	// owner itself cancels an earlier one whose target is gone.
	Handover bool
	// Rebalance means that the move only evens out the load, so it may wait.
	Rebalance bool
}

// place returns the ownership changes to make. It is a pure function.
//
// A live, eligible owner keeps its emitters, with one exception: if nothing else has to move, place returns all
// the moves that make the spread even. Emitters leave a live owner by handover. If no node
// is eligible, nothing moves.
func place(emitters []placement, nodes []Node) []move {
	byID := map[string]Node{}
	eligible := map[string]bool{}
	for _, n := range nodes {
		byID[n.ID] = n
		if n.Live && n.Eligible {
			eligible[n.ID] = true
		}
	}
	if len(eligible) == 0 {
		return nil
	}

	sorted := slices.Clone(emitters)
	slices.SortFunc(sorted, func(a, b placement) int {
		return cmp.Or(cmp.Compare(a.ChannelIndex, b.ChannelIndex), cmp.Compare(a.EmitterIndex, b.EmitterIndex))
	})

	dropVacated(eligible, sorted)
	load := newSpread(slices.Collect(maps.Keys(eligible)))
	var unplaced []placement
	for _, p := range sorted {
		owner, known := byID[p.Owner]
		switch {
		case p.Owner == "" || !known:
			unplaced = append(unplaced, p)
		case owner.Live && eligible[p.NextOwner]:
			load.add(p, p.NextOwner, 1) // the handover is in progress
		case owner.Live && owner.Eligible && p.NextOwner == "":
			load.add(p, p.Owner, 1)
		case owner.Live, owner.Silent >= moveAfter:
			// A live owner is asked to hand over. A silent one loses the emitter without a handover, since its lease has
			// run out.
			unplaced = append(unplaced, p)
		}
	}

	var moves []move
	for _, p := range unplaced {
		moves = append(moves, move{
			EmitterRef: p.EmitterRef,
			Node:       load.give(p),
			IfEpoch:    p.Epoch,
			Handover:   byID[p.Owner].Live,
		})
	}
	if len(moves) > 0 {
		return moves
	}
	return rebalance(sorted, load)
}

// dropVacated removes from eligible the nodes that are handing over all their emitters. They are about to stop or lose
// their vote, so they must not get new ones. If that would remove every node, it removes none.
func dropVacated(eligible map[string]bool, emitters []placement) {
	keeps, gives := map[string]bool{}, map[string]bool{}
	for _, p := range emitters {
		if !eligible[p.Owner] {
			continue
		}
		gives[p.Owner] = true
		if !eligible[p.NextOwner] || p.Relocating {
			keeps[p.Owner] = true
		}
	}

	for id := range keeps {
		delete(gives, id)
	}

	if len(gives) == len(eligible) {
		return
	}
	for id := range gives {
		delete(eligible, id)
	}
}

// rebalance returns the moves after which no further one would make the load more even. It prefers to move the newest
// emitters.
func rebalance(sorted []placement, load *spread) (moves []move) {
	movable := slices.DeleteFunc(sorted, func(p placement) bool {
		return p.NextOwner != "" || p.Home != "" || !slices.Contains(load.nodes, p.Owner)
	})
	targets := make([]string, len(movable))
	sweep := func(evenTotals bool) (changed bool) {
		for i, p := range slices.Backward(movable) {
			from := cmp.Or(targets[i], p.Owner)
			if to := load.better(p, from, evenTotals); to != "" {
				load.add(p, from, -1)
				load.add(p, to, 1)
				targets[i] = to
				changed = true
			}
		}
		return changed
	}

	// Ignore the totals in the first sweep, because its moves mostly even them out too.
	sweep(false)
	for changed := true; changed; {
		changed = sweep(true)
	}

	for i, p := range movable {
		if targets[i] != "" && targets[i] != p.Owner {
			moves = append(moves, move{
				EmitterRef: p.EmitterRef,
				Node:       targets[i],
				IfEpoch:    p.Epoch,
				Handover:   true,
				Rebalance:  true,
			})
		}
	}
	return moves
}
