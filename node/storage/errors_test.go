package storage

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/fsm"
)

func TestEveryFileOfALaterVersionIsReportedAsTooNew(t *testing.T) {
	for _, too := range tooNew {
		require.Equal(t, datadir.ExitTooNew, datadir.ExitCodeOf(OpenError("x", fmt.Errorf("y: %w", too)), 0), "%v", too)
	}
}

func TestADamagedCheckpointIsADiskFault(t *testing.T) {
	err := OpenError("state", fmt.Errorf("%w: %w", errors.New("malformed"), errState))
	require.Equal(t, 10, datadir.ExitCodeOf(err, 0))
}

// A standby writes a checkpoint when it takes over.
func TestAFullDiskAtATakeoverIsADiskFault(t *testing.T) {
	err := OpenError("s3://logs", fmt.Errorf("snapshot: %w", fsm.ErrNoSpace))
	require.Equal(t, datadir.ExitDisk, datadir.ExitCodeOf(err, 0))
}
