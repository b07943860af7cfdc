package storage

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/fsm"
)

func TestEveryFileOfALaterVersionIsReportedAsTooNew(t *testing.T) {
	for _, too := range otherVersion {
		require.Equal(t, datadir.ExitVersion, datadir.ExitCodeOf(OpenError("x", fmt.Errorf("y: %w", too)), 0), "%v", too)
	}
}

func TestADamagedCheckpointIsADiskFault(t *testing.T) {
	err := OpenError("state", fmt.Errorf("%w: %w", errors.New("malformed"), fsm.ErrDamaged))
	require.Equal(t, 10, datadir.ExitCodeOf(err, 0))
}

// A new node creates its files, and a standby writes a checkpoint when it takes over.
func TestAFullDiskAtTheStartIsADiskFault(t *testing.T) {
	for _, cause := range []error{fsm.ErrNoSpace, syscall.ENOSPC, syscall.EDQUOT} {
		require.Equal(t, datadir.ExitDisk, datadir.ExitCodeOf(OpenError("log", fmt.Errorf("write: %w", cause)), 0), cause)
	}
	require.Zero(t, datadir.ExitCodeOf(OpenError("log", syscall.EMFILE), 0), "too many open files are no fault of the disk")
}
