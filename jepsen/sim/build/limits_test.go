//go:build !race

package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/typecheck"
)

func TestTheProductStillCompilesWithVariableLimits(t *testing.T) {
	edited := map[string]string{}
	require.NoError(t, patchLimits("../../..", edited))

	require.NoError(t, typecheck.Edited(t, edited, limitPackage), "update jepsen/sim/limit/table.go")
}
