package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/cluster/peer"
)

const (
	differenceConsequence = "Events may be lost, repeated or counted wrongly, and a snapshot can spread the difference to other nodes."
	differenceRunbook     = "(docs/operate/runbook.md#state-differs)"
)

// stateFindings names each member whose state differs from that of a majority of the voters. If there is no such majority, a
// single finding names all sides. Neither says who is right, because a wrong state can spread through snapshots.
func (v *view) stateFindings() (all []apitype.Finding) {
	differing := v.differingPairs()
	if len(differing) == 0 {
		return nil
	}

	outliers, hasMajority := outliersAmong(v.members, differing)
	if !hasMajority {
		return []apitype.Finding{noMajorityFinding(differing)}
	}
	for _, id := range outliers {
		all = append(all, outlierFinding(id, differing))
	}
	return all
}

// differingPairs returns the differences between current members, ordered by their pairs. It takes those of all nodes, so that
// every node has the finding even if only one has compared itself with a member that is stopped by now.
func (v *view) differingPairs() []comparison {
	earliest := map[pair]comparison{}
	for _, r := range v.reports {
		for _, c := range r.Differences {
			old, known := earliest[c.Members]
			if bothAreMembers(v.members, c.Members) && (!known || c.index() < old.index()) {
				earliest[c.Members] = c
			}
		}
	}

	return slices.SortedFunc(maps.Values(earliest), func(a, b comparison) int { return slices.Compare(a.Members[:], b.Members[:]) })
}

// outliersAmong returns the voter ids of the members that differ from a majority of the voters. hasMajority is false unless
// these explain every difference, and that majority doesn't depend on other outliers.
func outliersAmong(members []cluster.Member, differing []comparison) (outliers []string, hasMajority bool) {
	var voters []string
	for _, m := range members {
		if m.Suffrage == "voter" {
			voters = append(voters, m.VoterID)
		}
	}
	majority := len(voters)/2 + 1

	for _, m := range members {
		if countDiffering(m.VoterID, voters, differing) >= majority {
			outliers = append(outliers, m.VoterID)
		}
	}
	isOutlier := func(id string) bool { return slices.Contains(outliers, id) }

	for _, c := range differing {
		if !isOutlier(c.Members[0]) && !isOutlier(c.Members[1]) {
			return nil, false
		}
	}

	// Only voters that were compared make a majority, because one that is down may have any state.
	agreeing := slices.DeleteFunc(voters, isOutlier)
	for _, id := range outliers {
		if countDiffering(id, agreeing, differing) < majority {
			return nil, false
		}
	}
	return outliers, true
}

// countDiffering returns how many of the others are known to differ from the member with this voter id.
func countDiffering(id string, others []string, differing []comparison) (n int) {
	for _, c := range differing {
		if other, involved := c.Members.other(id); involved && slices.Contains(others, other) {
			n++
		}
	}
	return n
}

func outlierFinding(id string, differing []comparison) apitype.Finding {
	own := slices.DeleteFunc(slices.Clone(differing), func(c comparison) bool { return !slices.Contains(c.Members[:], id) })
	name := peer.NameOf(id)

	return stateDiffers.of(apitype.Critical, apitype.Finding{
		Title:       "The state of " + name + " differs from that of the majority",
		Node:        name,
		Cause:       describeDifferences(own),
		Consequence: differenceConsequence,
		Remedy: "Start any other voter that is down. Move the leadership away from " + name + " and stop it, before you add or wipe any node. " +
			"Then keep its disk, and replace it " + differenceRunbook + ".",
		Command: "penstock cluster status",
	})
}

func noMajorityFinding(differing []comparison) apitype.Finding {
	var names []string
	for _, c := range differing {
		names = append(names, peer.NameOf(c.Members[0]), peer.NameOf(c.Members[1]))
	}
	slices.Sort(names)

	return stateDiffers.of(apitype.Critical, apitype.Finding{
		Title:       "The states of " + strings.Join(slices.Compact(names), " and ") + " differ, and no majority is known to agree",
		Cause:       describeDifferences(differing),
		Consequence: differenceConsequence,
		Remedy:      "Start any voter that is down, so that it is compared too. Don't add or wipe any node yet " + differenceRunbook + ".",
		Command:     "penstock cluster status",
	})
}

// describeDifferences says which node had which hash, and lists the nodes that had the same one together. Two pairs are often
// first compared at different points of the log, so it describes only the earliest.
func describeDifferences(differing []comparison) string {
	earliest := slices.MinFunc(differing, func(a, b comparison) int { return cmp.Compare(a.index(), b.index()) }).index()

	var hashes []stateHash // in the order in which they first appear
	nodes := map[stateHash][]string{}
	for _, c := range differing {
		if c.index() > earliest {
			continue
		}

		for side, hash := range c.Hashes {
			if nodes[hash] == nil {
				hashes = append(hashes, hash)
			}
			if name := peer.NameOf(c.Members[side]); !slices.Contains(nodes[hash], name) {
				nodes[hash] = append(nodes[hash], name)
			}
		}
	}

	var parts []string
	for _, hash := range hashes {
		parts = append(parts, fmt.Sprintf("%s at index %d on %s", hash.Hash, hash.Index, strings.Join(nodes[hash], " and ")))
	}
	return "The state hash was " + strings.Join(parts, ", but ")
}
