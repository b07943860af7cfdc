package emit

import (
	"cmp"
	"slices"
	"time"

	"penstock/delivery"
)

// MoveAfter is how long an owner must have been silent, with its lease out, before its emitters move.
const MoveAfter = 5 * time.Second

// Placement is an emitter and who has it now; Owner "" is nobody. Heir is whom the owner is handing it over to, "" for nobody.
type Placement struct {
	delivery.EmitterRef
	Owner, NextOwner string
	Epoch            uint64
}

// Node is a node as the leader sees it.
type Node struct {
	ID string
	// Live: its lease is not out.
	Live bool
	// Silent is how long nothing was heard of it.
	Silent time.Duration
	// Eligible: it may be given emitters (payload-complete voter, volume works, not leaving). A node that is live and not
	// eligible hands over what it has.
	Eligible bool
}

// Assignment gives an emitter to a node, if its epoch is still IfEpoch.
type Assignment struct {
	delivery.EmitterRef
	Node    string
	IfEpoch uint64
	// Handover: the owner lives, and is to end what it has in flight before the other one begins. To the owner itself: it is to go on,
	// its heir is gone.
	Handover bool
	// Rebalance: it is for an even load only, and may wait.
	Rebalance bool
}

// Place says which emitters should change hands. It is pure, and sticky: an owner that lives keeps what it has, but that one
// emitter a call goes from the fullest to the emptiest node when they differ by two or more, so that a cluster whose nodes
// came up one by one ends up even. What an owner that lives is to give up it hands over. An emitter that nobody may take stays
// where it is: it is held.
func Place(emitters []Placement, nodes []Node) []Assignment {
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
	slices.SortFunc(sorted, func(a, b Placement) int {
		return cmp.Or(cmp.Compare(a.ChannelIndex, b.ChannelIndex), cmp.Compare(a.EmitterIndex, b.EmitterIndex))
	})
	dropVacated(load, sorted)
	var unplaced []Placement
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
		case owner.Live, owner.Silent >= MoveAfter:
			unplaced = append(unplaced, p)
		}
	}
	var moves []Assignment
	for _, p := range unplaced {
		to, _ := extremes(load)
		load[to]++
		moves = append(moves, Assignment{
			EmitterRef: p.EmitterRef, Node: to, IfEpoch: p.Epoch,
			Handover: byID[p.Owner].Live,
		})
	}
	if len(moves) > 0 {
		return moves
	}
	return rebalance(sorted, load)
}

// dropVacated takes the nodes out of load all of whose emitters are on their way to others: such a node is about to lose its vote, or to
// stop, so nothing new goes there, although it is fit and soon empty. If that is true of all of them, it is of none.
func dropVacated(load map[string]int, emitters []Placement) {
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

// rebalance moves the last emitter of the fullest node to the emptiest, when that makes the cluster more even.
func rebalance(sorted []Placement, load map[string]int) []Assignment {
	emptiest, fullest := extremes(load)
	if load[fullest]-load[emptiest] < 2 {
		return nil
	}
	for _, p := range slices.Backward(sorted) {
		if p.Owner == fullest && p.NextOwner == "" {
			return []Assignment{{
				EmitterRef: p.EmitterRef, Node: emptiest, IfEpoch: p.Epoch, Handover: true, Rebalance: true,
			}}
		}
	}
	return nil
}

// extremes gives the emptiest and the fullest node, the smaller id on a tie.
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
