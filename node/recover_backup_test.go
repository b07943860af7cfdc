package node

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/wal/bucket"
)

// diskAndOlderCopy returns two stopped directories of one node. The bucket is as new as the first.
func diskAndOlderCopy(t *testing.T, store *memoryBucket) (current, older config.Config) {
	e := startBackedUp(t, single(t), store)
	e.end()

	older = e.cfg
	older.Node.DataDir = filepath.Join(t.TempDir(), "copy")
	require.NoError(t, os.CopyFS(older.Node.DataDir, os.DirFS(e.cfg.Node.DataDir)))

	e = restartOn(t, e.cfg, store)
	e.sendSaved(2, "only in the backup")
	e.end()
	return e.cfg, older
}

func TestRecoveryStopsAtANewerBackupUnlessToldToGoOn(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		current, older := diskAndOlderCopy(t, store)
		saved := store.summary(t)

		_, err := storage.Recover(older, storage.RecoverOptions{Do: true, BackupBucket: store})
		require.ErrorContains(t, err, "--ignore-backup")
		require.ErrorContains(t, err, "penstock restore")

		plan, err := storage.Recover(older, storage.RecoverOptions{BackupBucket: store})
		require.NoError(t, err)
		require.Equal(t, saved.ClusterID, plan.OldClusterID, "nothing was changed")
		require.True(t, plan.Backup.Newer)
		require.Equal(t, saved.Spans[0].To.Index, plan.Backup.Newest.Index)

		report, err := storage.Recover(older, storage.RecoverOptions{Do: true, IgnoreBackup: true, BackupBucket: store})
		require.NoError(t, err)
		require.NotEmpty(t, report.NewClusterID)
		require.True(t, report.Backup.Newer, "the report keeps what was given up")

		_, err = storage.Recover(current, storage.RecoverOptions{Do: true, BackupBucket: store})
		require.NoError(t, err, "this disk has everything")
	})
}

func TestRecoveryStopsAtABackupWithOtherEntriesThanALongerLog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		_, older := diskAndOlderCopy(t, store)
		cutOff := restartOn(t, older, newMemoryBucket())
		cutOff.sendSaved(10, "only on this disk")
		cutOff.end()

		report, err := storage.Recover(older, storage.RecoverOptions{Do: true, BackupBucket: store})
		require.ErrorContains(t, err, "--ignore-backup")
		require.Greater(t, report.LastIndex, report.Backup.Newest.Index)
	})
}

func TestRecoveryWithoutAResponseFromTheBucketNeedsTheOperatorsWord(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(context.Context, string) error{
		"hanging":   hanging,
		"rejecting": func(context.Context, string) error { return bucket.ErrRejected },
	} {
		bubble.Run(t, name, func(t *testing.T) {
			store := newMemoryBucket()
			e := startBackedUp(t, single(t), store)
			e.end()
			store.inject(fault)

			_, err := storage.Recover(e.cfg, storage.RecoverOptions{Do: true, BackupBucket: store})
			require.ErrorContains(t, err, "--ignore-backup")

			report, err := storage.Recover(e.cfg, storage.RecoverOptions{Do: true, IgnoreBackup: true, BackupBucket: store})
			require.NoError(t, err)
			require.NotEmpty(t, report.NewClusterID)
			require.Contains(t, report.Backup.Error, "list the bucket")
		})
	}
}
