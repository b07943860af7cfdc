package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
)

func TestFullVotersStopIngestOnlyIfTheMajorityNeedsThem(t *testing.T) {
	diskFull := []byte(`{"DiskFull":true}`)
	var (
		healthy      = cluster.Member{ID: "healthy", Suffrage: "voter", Reachable: true}
		full         = cluster.Member{ID: "full", Suffrage: "voter", Reachable: true, Extra: diskFull}
		exited       = cluster.Member{ID: "exited", Suffrage: "voter", Extra: diskFull}
		fullNonvoter = cluster.Member{ID: "copy", Suffrage: "nonvoter", Reachable: true, Extra: diskFull}
	)
	among := func(members ...cluster.Member) []string { return indispensableFullVoters(members, "healthy") }

	require.Empty(t, among(healthy, healthy, full))
	require.Empty(t, among(healthy, healthy, healthy, full, full))
	require.Empty(t, among(healthy, fullNonvoter, fullNonvoter))
	require.Empty(t, among(healthy, exited, exited), "an old report counts for nothing")
	require.Empty(t, indispensableFullVoters([]cluster.Member{full}, "full"), "a node knows its own disk better than its report")

	require.Equal(t, []string{"full", "full"}, among(healthy, full, full))
	require.Equal(t, []string{"full"}, among(healthy, full, exited))
}
