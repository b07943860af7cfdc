package node

import (
	"context"
	"encoding/json"
	"time"

	"penstock/node/storage"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

// holdForBackup is how long a node keeps entries that only the bucket of the backup still lacks. A short wal.max_age
// shortens it, because those entries may have payloads that must be erased.
const holdForBackup = 15 * time.Minute

// openUploader prepares the continuous backup, if backup.s3 is set. The bucket is opened later, so that a node also
// starts while the bucket or its credentials are away.
func (n *Node) openUploader() {
	c := n.cfg.Backup
	if c.S3.Bucket == "" {
		return
	}
	uploader := chain.New(chain.Config{
		FullEvery: c.Every.Duration(), LogEvery: c.LogEvery.Duration(), Keep: c.Keep, Timeout: c.Timeout.Duration(),
		HoldFor: min(holdForBackup, n.cfg.WAL.MaxAge.Duration()/4), EncryptTo: n.backupRecipients,
		Sizes: n.opts.Sizes.Backup,
	}, chain.Deps{
		Cluster: n.cluster, Machine: n.machine, Log: n.wal, Take: n.backups.Take, Connect: n.openBackupBucket,
		LeaderProgress: n.leaderBackupProgress, Version: n.opts.Version, Logger: n.log,
	})
	uploader.Register(n.registry)
	n.uploader.Store(uploader)
}

func (n *Node) openBackupBucket(ctx context.Context) (store bucket.Store, err error) {
	store, n.closeBackupBucket, err = storage.OpenBackupBucket(ctx, n.cfg, n.opts.Host)
	return store, err
}

func (n *Node) runUploader(ctx context.Context) {
	if uploader := n.uploader.Load(); uploader != nil {
		uploader.Run(ctx)
	}
	if n.closeBackupBucket != nil {
		n.closeBackupBucket()
	}
}

// backupProgress is for this node's report. It is nil unless the node leads and knows the progress.
func (n *Node) backupProgress() *chain.Progress {
	uploader := n.uploader.Load()
	if uploader == nil || !n.cluster.IsLeader() {
		return nil
	}
	if progress, known := uploader.Progress(); known {
		return &progress
	}
	return nil
}

// leaderBackupProgress implements chain.Deps.LeaderProgress.
func (n *Node) leaderBackupProgress() (chain.Progress, bool) {
	for _, m := range n.cluster.Members() {
		var r reported
		if m.Leader && m.ID != n.cfg.MemberID() && json.Unmarshal(m.Extra, &r) == nil && r.Backup != nil {
			return *r.Backup, true
		}
	}
	return chain.Progress{}, false
}

// continuousBackup implements diagnose.Deps.ContinuousBackup.
func (n *Node) continuousBackup() *chain.State {
	if uploader := n.uploader.Load(); uploader != nil {
		return new(uploader.State())
	}
	return nil
}
