package node

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

func TestOnlyANodeWithDataListensBeyondLoopbackWithoutTokensUnasked(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Node.SQS = "0.0.0.0:7074" // in the bubble's own network
		for range 2 {
			require.ErrorContains(t, runNode(t, cfg).wait(), "auth.allow_anonymous")
		}

		for _, isMeant := range []bool{true, false} {
			cfg.Auth.AllowAnonymous = isMeant
			n := start(t, cfg)
			time.Sleep(time.Minute)

			_, status := n.request("GET", "/v1/status", "", nil)
			require.Equal(t, !isMeant, strings.Contains(status, "node-unguarded"))
			n.stop()
			require.NoError(t, n.wait())
		}
	})
}
