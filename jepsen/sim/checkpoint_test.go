package main

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

func TestADamagedCheckpointOfALeaderIsReportedAndDoesNotSpread(t *testing.T) {
	systems.Only(t)

	// The node may overwrite the row or restart, so a run can miss. Every run must pass.
	const maxRuns = 10
	for seed := range uint64(maxRuns) {
		p := small(step{At: time.Second, Kind: checkpointFault.name, Target: "leader", Seed: seed})
		p.Time = findingDelay
		if slices.Contains(passes(t, p).Reached, damageReported) {
			return
		}
	}
	require.Fail(t, "no run has reached this state", damageReported)
}
