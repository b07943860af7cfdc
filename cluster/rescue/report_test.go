package rescue

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
)

func TestAPlanWarnsOfOtherNodesOnlyIfThereMayBeAny(t *testing.T) {
	for name, c := range map[string]struct {
		plan  Recovery
		warns bool
	}{
		"a cluster of one":      {plan: Recovery{Voters: []string{"n1"}}},
		"three voters":          {plan: Recovery{Voters: []string{"n1", "n2", "n3"}}, warns: true},
		"a voter's warm copy":   {plan: Recovery{Voters: []string{"n2"}}, warns: true},
		"a voter with a copy":   {plan: Recovery{Voters: []string{"n1"}, Others: []Peer{{ID: "n2"}}}, warns: true},
		"the peers are unknown": {plan: Recovery{Voters: []string{"n1"}, Rebuilt: []string{replica.PeersName}}, warns: true},
	} {
		c.plan.Node = "n1"

		text := strings.Join(c.plan.MayLose(), "\n")

		require.Equal(t, c.warns, strings.Contains(text, "The other nodes must never start again"), name)
	}
}
