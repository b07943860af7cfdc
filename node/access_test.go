package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/peer"
	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
	"penstock/node/access"
)

func TestTheLeaderRejectsACommandBeyondTheGrant(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		hash, err := access.Hash(access.NewToken())
		require.NoError(t, err)
		t.Setenv("TEST_TOKENS", fmt.Sprintf(`tokens: [{name: shop, hash: %q, allow: ["producer:orders"]}]`, hash))
		cfg := single(t)
		cfg.Auth.Tokens = "${env:TEST_TOKENS}"
		n, err := open(t.Context(), cfg, quiet(t).withDefaults(cfg))
		require.NoError(t, err)
		defer func() { require.NoError(t, n.close()) }()
		require.Eventually(t, n.cluster.IsLeader, time.Minute, 10*time.Millisecond)

		producer := `{"actor":"shop","token":"` + hash[7:39] + `","need":{"any":["producer"]},"channel":"orders"}`
		for grant, reason := range map[string]string{producer: "token shop needs admin", "": "names no caller"} {
			ctx := peer.WithGrant(t.Context(), []byte(grant))
			_, err := n.cluster.Propose(ctx, command.Encode(command.ChannelDelete{Name: "orders"}))
			require.ErrorContains(t, err, reason)
			require.ErrorContains(t, n.cluster.AddNonvoter(ctx, "n9"), reason)
		}
	})
}
