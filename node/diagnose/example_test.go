package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
)

func TestAnExampleShowsItsOrderKeyOnlyToAConsumer(t *testing.T) {
	withThree(t, down, func(t *testing.T, c *three) {
		keyed := testbed.Event("b")
		keyed.Subject = "alice"
		c.Commit(c.RequestOf("orders", keyed))
		c.Report(c.Emitter("orders", "crm"), command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})
		c.pass(3 * recently)

		// The callers take turns, because they share a cache.
		for range 2 {
			require.Empty(t, c.status(t, false).Findings[0].Event.Key)
			require.Equal(t, "alice", c.status(t, true).Findings[0].Event.Key)
		}
	})
}
