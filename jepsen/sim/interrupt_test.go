package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// A step aims by the lines that the Raft library logs. If those change, it takes no effect, and the run would still pass.
func TestAClusterSurvivesTheLossOfAVoterDuringEachChange(t *testing.T) {
	systems.Only(t)

	p := small()
	p.Nodes = 4
	for i, target := range changes(p) {
		t.Run(target, func(t *testing.T) {
			p.Steps = []step{
				{Kind: "interrupt-idle", Target: target, Seed: uint64(i)},
				{Kind: loseVoterKind, Target: target, Seed: uint64(i) + 100},
			}

			r := passes(t, p)
			require.Subset(t, r.Steps, map[string]int{"interrupt-idle": 1, loseVoterKind: 1})
			require.Subset(t, r.Passed, map[string]int{"set": 1, "divergence": 1, "deliveries": 1, "logs": 1, "liveness": 1})
		})
	}
}

func TestInterruptionsLeaveANodeInALaterTermAndDivideTheSurvivors(t *testing.T) {
	systems.Only(t)

	p := small()
	for seed := range uint64(10) {
		p.Steps = append(p.Steps,
			step{Kind: "interrupt-idle", Target: handover, Seed: seed},
			step{Kind: "interrupt-idle", Target: promotion, Seed: seed})
	}
	require.Subset(t, passes(t, p).Reached, []string{laterTermFound, votersDisputed})
}
