package fsm

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestSec04GoldenSnapshotWithRemovedNodesRestoresForEver(t *testing.T) {
	removal := command.RemovedNodes{Names: []string{"n4", "prod-2"}}
	path := filepath.Join("testdata", "format", "v1", "snapshot-removed.bin")
	r := newHarness(t)
	require.ErrorContains(t, r.m.CheckEnabled(command.Encode(removal)), "needs feature level 5")
	r.apply(command.Feature{Level: 5})
	r.apply(removal)
	require.NoError(t, r.m.Checkpoint())
	require.Equal(t, removal.Names, r.reopen().RemovedNodes())

	b, err := os.ReadFile(path)
	if os.IsNotExist(err) && *update {
		b = snapshotOf(t, r.m)
		err = os.WriteFile(path, b, 0o644)
	}
	require.NoError(t, err)
	m, err := readSnapshotMachine(b)
	require.NoError(t, err)
	require.Equal(t, removal.Names, m.RemovedNodes())
	require.Equal(t, b, snapshotOf(t, m), "a new snapshot has the same bytes")
}
