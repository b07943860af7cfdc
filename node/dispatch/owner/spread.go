package owner

import "slices"

// spread counts the emitters on each node that may own some. The counts should be even in four groups, and an earlier
// group matters more than all later ones:
//
//  1. the busy emitters of one channel
//  2. all busy emitters
//  3. the emitters of one channel
//  4. all emitters
//
// The sources count as one channel.
type spread struct {
	nodes                []string // sorted; the smaller id wins a tie
	busyIn, emittersIn   map[uint64]perNode
	allBusy, allEmitters perNode
}

// perNode has one count for each of spread.nodes.
type perNode []int

// aboveMean reports whether a node has more than its share.
func (counts perNode) aboveMean(node int) bool {
	sum := 0
	for _, n := range counts {
		sum += n
	}
	return counts[node]*len(counts) > sum
}

func newSpread(nodes []string) *spread {
	return &spread{
		nodes:       slices.Sorted(slices.Values(nodes)),
		busyIn:      map[uint64]perNode{},
		emittersIn:  map[uint64]perNode{},
		allBusy:     make(perNode, len(nodes)),
		allEmitters: make(perNode, len(nodes)),
	}
}

// groupsOf returns the counts of the groups that p belongs to, the most important first.
func (s *spread) groupsOf(p placement) []perNode {
	in := func(channels map[uint64]perNode) perNode {
		if channels[p.ChannelIndex] == nil {
			channels[p.ChannelIndex] = make(perNode, len(s.nodes))
		}
		return channels[p.ChannelIndex]
	}
	if p.Busy {
		return []perNode{in(s.busyIn), s.allBusy, in(s.emittersIn), s.allEmitters}
	}
	return []perNode{in(s.emittersIn), s.allEmitters}
}

// add counts p n times for a node. It ignores a node that may own no emitters.
func (s *spread) add(p placement, node string, n int) {
	// A relocated emitter still counts for its former owner, or balancing would fill the gap with emitters that may fail there too.
	if slices.Contains(s.nodes, p.Home) {
		node = p.Home
	}

	if at := slices.Index(s.nodes, node); at >= 0 {
		for _, counts := range s.groupsOf(p) {
			counts[at] += n
		}
	}
}

// give counts p for the node where it fits best, and returns that node. It avoids those from which p has failed.
func (s *spread) give(p placement) string {
	to := s.nodes[s.emptiest(s.groupsOf(p))]
	if others := without(s.nodes, p.FailedFrom...); len(others) > 0 && !slices.Contains(others, to) {
		to = others[0]
	}

	s.add(p, to, 1)
	return to
}

func (s *spread) emptiest(groups []perNode) (best int) {
	for node := range s.nodes {
		differs := slices.IndexFunc(groups, func(counts perNode) bool { return counts[node] != counts[best] })
		if differs >= 0 && groups[differs][node] < groups[differs][best] {
			best = node
		}
	}
	return best
}

// better returns the node to which p should move from one of s.nodes, or "" if it should stay. The last group, that of all
// emitters, is only considered if evenTotals is set.
//
// A move must make one group more even without making an earlier group less even, so no series of moves can form a cycle.
// Only a node with more than its share gives up emitters, because any other would have to get some back.
func (s *spread) better(p placement, node string, evenTotals bool) string {
	groups := s.groupsOf(p)
	from, to := slices.Index(s.nodes, node), s.emptiest(groups)
	if !evenTotals {
		groups = groups[:len(groups)-1]
	}

	for _, counts := range groups {
		switch lead := counts[from] - counts[to]; {
		case lead == 1: // the two nodes would only swap their counts
		case lead > 1 && counts.aboveMean(from):
			return s.nodes[to]
		default:
			return ""
		}
	}
	return ""
}
