package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheDefaultBacklogLimitDependsOnTheNodeAndIsNotStored(t *testing.T) {
	c, err := ParseJSON([]byte(`{"order":"none"}`))
	require.NoError(t, err)

	require.EqualValues(t, 75, c.Retention.BacklogLimit(100))
	require.NotContains(t, string(c.Canonical()), "max_unresolved")
}
