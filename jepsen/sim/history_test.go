package main

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// The plan depends on the size of segments and on when a log is cut. If one of them changes, the new nodes might get the whole
// log instead of a snapshot, and the run would still pass.
func TestTheHistoryOutlivesTheReplacementOfAllDisks(t *testing.T) {
	systems.Only(t)
	p := small(step{Kind: cutLogKind, Target: "all"}, step{At: 8 * time.Second, Kind: "replace-all", Target: "all"})

	// A crash may come before a node has logged its copy.
	r := passes(t, p)
	require.True(t, slices.Contains(r.Reached, historyComplete) || slices.Contains(r.Reached, crashedDuringCopy), "no node has copied: %q", r.Reached)
	require.Subset(t, r.Passed, map[string]int{"set": 1, "liveness": 1})
}

func TestPlansThatCopyHistoryAreAtLeastOneInEight(t *testing.T) {
	const seeds = 800
	losesDisk := func(s step) bool { return s.Kind == "lost-disk" || s.Kind == "replace-all" }

	copying := 0
	for seed := range uint64(seeds) {
		if p := drawPlan(seed); p.cutsLog() && slices.ContainsFunc(p.Steps, losesDisk) {
			copying++
		}
	}
	require.GreaterOrEqual(t, copying, seeds/8)
}
