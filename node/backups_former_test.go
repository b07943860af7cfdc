package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
)

func TestBackupsUnderAFormerIDAreReportedUntilSomebodyDeletesThem(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"restored", "recovered with encryption"} {
		bubble.Run(t, how, func(t *testing.T) {
			store := newMemoryBucket()
			cfg := withBackupBucket(single(t))
			if how == "restored" {
				cfg.Backup.Every = spec.Duration(time.Minute) // so that it prunes during the test
				cfg.Backup.Keep = 1
			} else {
				cfg, _ = encrypting(t, cfg)
			}

			old := startBackedUp(t, cfg, store)
			formerID := old.node.cluster.Status().ClusterID
			old.end()
			formerKeys := store.keys(formerID)

			if how == "restored" {
				_, data, err := store.fetch(t.Context(), chain.Request{})
				require.NoError(t, err)
				cfg.Node.DataDir = t.TempDir()
				restoreOnto(t, cfg, nil, data)
			} else {
				_, err := storage.Recover(cfg, storage.RecoverOptions{Do: true, BackupBucket: store})
				require.NoError(t, err)
			}

			e := restartOn(t, cfg, store)
			e.untilSaved()
			time.Sleep(3 * time.Minute)
			finding := e.backupFinding("backup-left-over")
			require.Equal(t, apitype.Warning, finding.Severity)
			require.Contains(t, finding.Cause, formerID)
			require.Equal(t, formerKeys, store.keys(formerID), "that cluster may still be running")

			for _, key := range formerKeys {
				require.NoError(t, store.Delete(t.Context(), key))
			}
			time.Sleep(90 * time.Second)
			require.Empty(t, e.backupFinding("backup-left-over"))
		})
	}
}

func TestBackupsOfAnUnrelatedClusterAreNoFinding(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		other := single(t)
		other.Cluster.Name = "other"
		startBackedUp(t, other, store).end()

		e := startBackedUp(t, single(t), store)
		require.Empty(t, e.backupFinding("backup-left-over"))
	})
}
