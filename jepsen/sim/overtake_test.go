package main

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// The step depends on the sizes of segments and of the cache, and on the pace of replication. If one of them changes, it
// would miss its aim and still pass.
func TestADeletionOvertakesTheEntryThatAFollowerGetsNext(t *testing.T) {
	systems.Only(t)
	p := small(step{Kind: overtakeKind, Target: "leader"})
	p.Keep = false
	p.Time = time.Second

	// It is a race, so a run can miss. Every run must pass.
	const maxRuns = 5
	for p.Seed = 1; p.Seed <= maxRuns; p.Seed++ {
		if slices.Contains(passes(t, p).Reached, entryGoneUnsent) {
			return
		}
	}
	require.Fail(t, "no run has reached this state", entryGoneUnsent)
}
