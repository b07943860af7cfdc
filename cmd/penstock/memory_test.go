package main

import (
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/stretchr/testify/require"
)

func TestAvailableMemoryIsTheLowestKnownLimit(t *testing.T) {
	unknown := func() (uint64, error) { return 0, memlimit.ErrNoLimit }
	small, large := memlimit.Limit(1<<30), memlimit.Limit(8<<30)

	require.EqualValues(t, 1<<30, lowestLimit(small, large), "a small container")
	require.EqualValues(t, 1<<30, lowestLimit(large, small), "a container's limit that the machine cannot meet")
	require.EqualValues(t, 1<<30, lowestLimit(unknown, small), "no container")
	require.Zero(t, lowestLimit(unknown, unknown))
}
