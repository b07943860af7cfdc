package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestGoldenSnapshotWithRemovedNodesRestoresForEver(t *testing.T) {
	removal := command.RemovedNodes{Names: []string{"n4", "prod-2"}}
	r := newHarness(t)
	r.apply(removal)
	require.NoError(t, r.m.Checkpoint())
	require.Equal(t, removal.Names, r.reopen().RemovedNodes())
	require.Equal(t, removal.Names, goldenSnapshot(t, "snapshot-removed.bin", r.m).RemovedNodes())
}
