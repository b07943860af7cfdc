package node

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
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

		for start := range 2 {
			alone := runOnBuckets(t, cfg, store, nil)
			time.Sleep(time.Minute)
			alone.stop()
			require.ErrorContains(t, alone.wait(), backupIncomplete, "start %d", start+1)
		}
	})
}

func TestANodeThatHasStoppedCleanDoesSoAgainWithoutALeader(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		nodes := startThreeBackedUp(t, store, func(int, *config.Config) {})
		nodes[0].sendSaved(1, "saved")

		// Nodes that stop together keep handovers in their logs that were never committed.
		for _, e := range nodes {
			e.stop()
		}
		for _, e := range nodes {
			require.NoError(t, e.wait())
		}

		for _, e := range nodes {
			alone := runOnBuckets(t, e.cfg, store, nil)
			time.Sleep(time.Minute)
			alone.stop()
			require.NoError(t, alone.wait())
		}
	})
}

func TestARemovedNodeLeavesTheBackupToTheMembers(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		nodes := startThreeBackedUp(t, store, func(_ int, cfg *config.Config) { cfg.Backup.LogEvery = spec.Duration(time.Minute) })
		nodes[0].sendSaved(1, "begins an interval")
		nodes[0].post("/v1/channels/orders/events", `"unsaved"`+"\n")
		store.inject(hanging)
		defer store.inject(nil)

		nodes[2].end()
		ask[map[string]any](nodes[0].running, "DELETE /v1/cluster/members/n3?force=1", "")
		removed := runOnBuckets(t, nodes[2].cfg, store, nil)

		require.Equal(t, datadir.ExitRemoved, ExitCode(removed.wait()))
		require.Contains(t, removed.log.String(), "this node was removed")
		require.NotContains(t, removed.log.String(), "keep this node's disk")
	})
}
