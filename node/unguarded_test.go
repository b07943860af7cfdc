package node

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/node/config"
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

func TestANodeWithAnEmptyBucketCountsAsNew(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg, log := single(t), newMemoryBucket()
		cfg.WAL.Storage, cfg.WAL.S3.Bucket = config.StorageS3, "log"
		cfg.Node.SQS = "0.0.0.0:7074" // in the bubble's own network

		opts := quiet(t)
		opts.Host.Bucket = log
		for range 2 {
			_, err := open(t.Context(), cfg, opts.withDefaults(cfg))
			require.ErrorContains(t, err, "auth.allow_anonymous")
		}

		for _, isMeant := range []bool{true, false} {
			cfg.Auth.AllowAnonymous = isMeant
			n := runOnBuckets(t, cfg, newMemoryBucket(), log)
			n.until(func() bool { return n.node.ready() == nil })
			n.end()
		}
	})
}
