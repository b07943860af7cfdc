package diagnose

import (
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster"
)

// seedFindings reports the seeds of this node that run but are not members.
func (v *view) seedFindings() (all []apitype.Finding) {
	if len(v.cluster.ForeignSeeds) > 0 {
		all = append(all, foreignSeedsFinding(v.deps.Name, v.cluster.ForeignSeeds))
	}

	for _, seed := range v.cluster.WaitingSeeds {
		// The list is a few seconds old, so the seed may have been joined since.
		joined := slices.ContainsFunc(v.members, func(m cluster.Member) bool { return m.ID == seed.ID })
		if !joined {
			all = append(all, waitingSeedFinding(seed))
		}
	}
	return all
}

func foreignSeedsFinding(node string, seeds []cluster.Seed) apitype.Finding {
	var places []string
	for _, seed := range seeds {
		places = append(places, seed.ID+" at "+seed.Addr)
	}

	return seedForeign.of(apitype.Critical, apitype.Finding{
		Title:       "A seed of " + node + " belongs to another cluster with the same name",
		Node:        node,
		Cause:       "The cluster id differs on " + strings.Join(places, " and ") + ", as it does after restoring more than one node",
		Consequence: "The clusters do not replicate to each other, and each delivers the restored events.",
		Remedy:      "Send producers to one cluster. Let the other nodes drain, empty their directories, and join them to it.",
		Command:     "penstock cluster status",
	})
}

func waitingSeedFinding(seed cluster.Seed) apitype.Finding {
	return seedWaiting.of(apitype.Warning, apitype.Finding{
		Title:       seed.ID + " is waiting to be joined",
		Node:        seed.ID,
		Cause:       "It is a seed and is running, but it is not a member",
		Consequence: "It has no copy of the events, and accepts none.",
		Remedy:      "Join the node, or stop it if you do not need it.",
		Command:     "penstock cluster join " + seed.ID + " --voter",
	})
}
