package storage

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

// backupCheckTimeout is the longest that a recovery waits for the listing of backup.s3.
const backupCheckTimeout = time.Minute

// BackupCheck compares the log that a recovery would keep with the continuous backup.
type BackupCheck struct {
	// Newest is the newest moment that a restore reaches. It is zero if there is none, or Error is set.
	Newest chain.Moment `json:"newest,omitzero"`
	// Newer is set if the backup has entries that the recovery would lose.
	Newer bool `json:"newer"`
	// Error says why the bucket could not be listed.
	Error string `json:"error,omitempty"`
}

// checkBackup returns nil without backup.s3. standIn is RecoverOptions.BackupBucket.
func (s *Storage) checkBackup(report *RecoverReport, standIn bucket.Store) *BackupCheck {
	if s.cfg.Backup.S3.Bucket == "" {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), backupCheckTimeout)
	defer cancel()

	store, closeStore, err := OpenBackupBucket(ctx, s.cfg, Host{BackupBucket: standIn})
	if err != nil {
		return &BackupCheck{Error: err.Error()}
	}
	defer closeStore()

	newest, newer, err := chain.CompareWith(ctx, store, chain.StoppedNode{
		ClusterID: report.OldClusterID,
		Machine:   s.Machine,
		LastIndex: report.LastKept(),
		Entry: func(index uint64) (archive.Entry, error) {
			var stored raft.Log
			err := s.WAL.GetLog(index, &stored)
			return backup.EntryOf(stored), err
		},
	})
	if err != nil {
		return &BackupCheck{Error: err.Error()}
	}
	return &BackupCheck{Newest: newest, Newer: newer}
}

// refusal returns why the recovery needs RecoverOptions.IgnoreBackup, or nil. c may be nil.
func (c *BackupCheck) refusal() error {
	switch {
	case c == nil:
		return nil
	case c.Error != "":
		return fmt.Errorf("cannot tell whether backup.s3 has a newer backup than this disk: %s; nothing was changed. "+
			"Fix the cause, or recover without the comparison by adding --ignore-backup", c.Error)
	case c.Newer:
		return fmt.Errorf("the backup in backup.s3 reaches %s, and has entries that this disk lacks; nothing was changed. "+
			"Move the directories aside and run `penstock restore --from-bucket`, or give those entries up by adding --ignore-backup", c.Newest)
	}
	return nil
}
