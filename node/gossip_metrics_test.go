package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/node/config"
)

func TestGossipCountsItsBytesInBothDirections(t *testing.T) {
	withQuietCluster(t, 3, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		// All nodes of this process share these counters, so only a rise shows anything.
		sent, received := c.metric(0, "gossip_sent_bytes_total"), c.metric(0, "gossip_received_bytes_total")

		time.Sleep(5 * time.Second)

		require.Greater(t, c.metric(0, "gossip_sent_bytes_total"), sent)
		require.Greater(t, c.metric(0, "gossip_received_bytes_total"), received)
	})
}
