package storage

import (
	"context"
	"errors"

	"penstock/cluster"
	"penstock/internal/loop"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

// These complete "waiting for". Every client may read them, so the details go to the log.
const (
	awaitingRestore = "a restore, because this node is empty and backup.s3 has a backup of its cluster: " +
		"stop the nodes, empty their directories, and run `penstock restore --from-bucket` on one of them; " +
		"to start a new, empty cluster instead, give all nodes another backup.s3.prefix"
	awaitingBucket = "a listing of backup.s3, which may have a backup of this empty node's cluster: " +
		"fix the error in the node's log; to start a new, empty cluster without a backup, remove backup.s3"
)

// ObstacleToNewCluster implements cluster.Config.ObstacleToBootstrap for a node with backup.s3.
//
// Supervisors restart nodes that have lost their disks. A new cluster would respond with 404, which producers don't retry,
// so the nodes wait if there is a backup to restore. They also wait if they can't tell, because a disaster may hit the bucket
// or its credentials too, whereas a cluster that really is new has nothing to lose by waiting.
func (s *Storage) ObstacleToNewCluster(ctx context.Context) string {
	catalogs, err := s.listBackups(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.log.Warn("cannot look for a backup of this empty node's cluster", "error", err)
		}
		return awaitingBucket
	}

	for _, c := range catalogs {
		if c.MayBelongTo(s.cfg.Cluster.Name) {
			return awaitingRestore
		}
	}
	return ""
}

func (s *Storage) listBackups(ctx context.Context) ([]*chain.Catalog, error) {
	store, closeStore, err := OpenBackupBucket(ctx, s.cfg, s.host)
	if err != nil {
		return nil, err
	}
	defer closeStore()

	return chain.List(ctx, store, "")
}

// awaitNewLog holds an empty node back from starting a new log in the bucket while there is an obstacle. It also returns
// once the bucket has a log, which a restore on another machine may have written.
func (b *inBucket) awaitNewLog(ctx context.Context) error {
	s := b.local
	if s.cfg.Backup.S3.Bucket == "" || !s.Fresh || s.Dir.Has(cacheMarkerName) {
		return nil
	}

	for reported := ""; ; {
		if _, err := b.bucket.Head(ctx); !errors.Is(err, bucket.ErrNotFound) {
			return err
		}

		obstacle := s.ObstacleToNewCluster(ctx)
		if obstacle == "" {
			return nil
		}
		if obstacle != reported {
			reported = obstacle
			b.waiting(obstacle)
		}

		if !loop.Sleep(ctx, cluster.ObstacleInterval) {
			return ctx.Err()
		}
	}
}
