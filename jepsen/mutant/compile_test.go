//go:build !race

package mutant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/typecheck"
)

func TestPlantedBugsStillCompile(t *testing.T) {
	edited, err := Apply("../..")
	require.NoError(t, err)

	require.NoError(t, typecheck.Edited(t, edited, switchPackage), "update the file in jepsen/mutant/bugs that makes this edit")
}
