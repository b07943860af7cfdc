package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/emit"
)

func TestSeedsOfAnotherClusterAreOneCriticalFinding(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.foreignSeeds = []cluster.Seed{{ID: "n4", Addr: "d:7072"}, {ID: "n5", Addr: "e:7072"}}

		findings := c.status(t, false).Findings
		require.Len(t, findings, 1)
		require.Equal(t, "critical seed-foreign", findings[0].Severity+" "+findings[0].Kind)
		require.Contains(t, findings[0].Cause, "n4 at d:7072 and n5 at e:7072")
	})
}

func TestASeedThatWaitsIsAWarningUntilItIsAMember(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		c.waitingSeeds = []cluster.Seed{{ID: "n3"}, {ID: "n4"}} // n3 was joined after the last hello

		findings := c.status(t, false).Findings
		require.Len(t, findings, 1)
		require.Equal(t, "warning seed-waiting", findings[0].Severity+" "+findings[0].Kind)
		require.Equal(t, "n4 is waiting to be joined", findings[0].Title)
		require.Equal(t, "penstock cluster join n4 --voter", findings[0].Command)
	})
}
