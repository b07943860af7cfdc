package testbed

import (
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// StallVerdicts sends just enough events to stop the verdicts of an emitter with a filter and an owner, and commits that the
// filter has failed for them. Earlier events without a verdict are selected. It returns the last sequence number.
func (b *Bed) StallVerdicts(e fsm.EmitterInfo) uint64 {
	ids := make([]string, spec.MaxBatchEvents+1)
	for i := range ids {
		ids[i] = fmt.Sprint("failed", i)
	}
	for chunk := range slices.Chunk(ids, 1000) {
		b.Send(e.Channel, chunk...)
	}

	next := b.Machine.UndecidedOf(e.EmitterRef)
	verdicts := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: next.Epoch, First: next.First, Last: next.Last}
	for seq := next.First; seq <= next.Last; seq++ {
		verdicts.Selected = append(verdicts.Selected, seq)
	}
	verdicts.Failed = verdicts.Selected[len(verdicts.Selected)-len(ids):]
	b.Commit(command.Verdicts{Node: e.Owner, Items: []command.VerdictRange{verdicts}})

	require.True(b.T, b.Machine.UndecidedOf(e.EmitterRef).AwaitsPoison)
	return next.Last
}
