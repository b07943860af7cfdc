package owner

import (
	"cmp"
	"slices"
	"time"

	"penstock/internal/delivery"
)

// moveAfter is how long an owner with an expired lease must be silent before its emitters move.
const moveAfter = 5 * time.Second

// placement is the ownership of an emitter. Owner is "" if it has none. NextOwner is set during a handover.
type placement struct {
	delivery.EmitterRef
	Owner, NextOwner string
	Epoch            uint64
}

// Node is a node as the leader sees it.
type Node struct {
	ID string
	// Live means that its lease has not expired.
	Live bool
	// Silent is the time since the leader last heard from it.
	Silent time.Duration
	// Eligible means that it may own emitters: it is a voter with all payloads and a working volume, and is
	// not leaving. A live node that is not eligible hands over its emitters.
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
// A live, eligible owner keeps its emitters, with one exception: each call may move one emitter from the most
// to the least loaded node if they differ by two or more. Emitters leave a live owner by handover. If no node
// is eligible, nothing moves.
func place(emitters []placement, nodes []Node) []move {
	byID := map[string]Node{}
	load := map[string]int{}
	for _, n := range nodes {
		byID[n.ID] = n
		if n.Live && n.Eligible {
			load[n.ID] = 0
		}
	}
	if len(load) == 0 {
		return nil
	}
	sorted := slices.Clone(emitters)
	slices.SortFunc(sorted, func(a, b placement) int {
		return cmp.Or(cmp.Compare(a.ChannelIndex, b.ChannelIndex), cmp.Compare(a.EmitterIndex, b.EmitterIndex))
	})
	dropVacated(load, sorted)
	var unplaced []placement
	for _, p := range sorted {
		owner, known := byID[p.Owner]
		_, nextEligible := load[p.NextOwner]
		switch {
		case p.Owner == "" || !known:
			unplaced = append(unplaced, p)
		case owner.Live && nextEligible:
			load[p.NextOwner]++ // on its way
		case owner.Live && owner.Eligible && p.NextOwner == "":
			load[p.Owner]++
		case owner.Live, owner.Silent >= moveAfter:
			unplaced = append(unplaced, p)
		}
	}
	var moves []move
	for _, p := range unplaced {
		to, _ := extremes(load)
		load[to]++
		moves = append(moves, move{
			EmitterRef: p.EmitterRef, Node: to, IfEpoch: p.Epoch,
			Handover: byID[p.Owner].Live,
		})
	}
	if len(moves) > 0 {
		return moves
	}
	return rebalance(sorted, load)
}

// dropVacated removes from load the nodes that are handing over all their emitters. They are about to stop or
// lose their vote, so they must not get new ones. If that would remove every node, it removes none.
func dropVacated(load map[string]int, emitters []placement) {
	keeps, gives := map[string]bool{}, map[string]bool{}
	for _, p := range emitters {
		_, nextEligible := load[p.NextOwner]
		if _, takes := load[p.Owner]; !takes {
			continue
		}
		gives[p.Owner] = true
		if !nextEligible {
			keeps[p.Owner] = true
		}
	}
	for id := range keeps {
		delete(gives, id)
	}
	if len(gives) == len(load) {
		return
	}
	for id := range gives {
		delete(load, id)
	}
}

// rebalance moves one emitter from the most to the least loaded node, if that evens out the load.
func rebalance(sorted []placement, load map[string]int) []move {
	emptiest, fullest := extremes(load)
	if load[fullest]-load[emptiest] < 2 {
		return nil
	}
	for _, p := range slices.Backward(sorted) {
		if p.Owner == fullest && p.NextOwner == "" {
			return []move{{
				EmitterRef: p.EmitterRef, Node: emptiest, IfEpoch: p.Epoch, Handover: true, Rebalance: true,
			}}
		}
	}
	return nil
}

// extremes returns the least and the most loaded node. The smaller id wins a tie.
func extremes(load map[string]int) (emptiest, fullest string) {
	ids := make([]string, 0, len(load))
	for id := range load {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	emptiest, fullest = ids[0], ids[0]
	for _, id := range ids {
		if load[id] < load[emptiest] {
			emptiest = id
		}
		if load[id] > load[fullest] {
			fullest = id
		}
	}
	return emptiest, fullest
}
