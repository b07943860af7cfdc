package node

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
)

func TestAKilledNodeThatFindsNoLeaderDoesNotStopCleanWithUnsavedEvents(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		nodes := startThreeBackedUp(t, store, func(_ int, cfg *config.Config) { cfg.Backup.LogEvery = spec.Duration(30 * time.Second) })
		nodes[0].sendSaved(1, "begins an interval")
		nodes[0].post("/v1/channels/orders/events", `"MARKED"`+"\n")

		// A copy of a running node's disk is what a power cut leaves.
		synctest.Wait()
		cfg := nodes[0].cfg
		killed := filepath.Join(t.TempDir(), "disk")
		require.NoError(t, os.CopyFS(killed, os.DirFS(cfg.Node.DataDir)))
		store.inject(hanging)
		for _, e := range nodes {
			e.stop()
		}
		for _, e := range nodes {
			_ = e.wait()
		}
		store.inject(nil)
		require.False(t, store.contains("MARKED"))
		require.NoError(t, os.RemoveAll(cfg.Node.DataDir))
		require.NoError(t, os.Rename(killed, cfg.Node.DataDir))

		alone := runOnBuckets(t, cfg, store, nil)
		time.Sleep(time.Minute)
		alone.stop()
		require.ErrorContains(t, alone.wait(), backupIncomplete)
	})
}
