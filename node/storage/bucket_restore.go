package storage

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/google/uuid"

	"penstock/cluster/replica"
	"penstock/cluster/uid"
	"penstock/node/storage/backup"
	"penstock/node/storage/bucketlog"
	"penstock/wal/bucket"
)

// checkUnused returns an error if the bucket has a log under the node's prefix.
func (s *Storage) checkUnused(ctx context.Context, b *bucket.Bucket) error {
	head, err := b.Head(ctx)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		return nil
	case err == nil && s.isUnfinishedRestoreOf(head.ClusterID):
		return fmt.Errorf("an interrupted restore has already written the whole log to wal.s3.prefix %q: "+
			"empty %s and start the node, which then reads that log", s.cfg.WAL.S3.Prefix, s.Dir.Path)
	}
	return errors.Join(fmt.Errorf("wal.s3.prefix %q already has a log: restore into an unused prefix", s.cfg.WAL.S3.Prefix), err)
}

// isUnfinishedRestoreOf reports whether the data directory has an unfinished restore that created the given cluster. Each restore
// makes up a new id, and writes the bucket's head last, so a head with that id means that nothing is missing from the bucket.
func (s *Storage) isUnfinishedRestoreOf(cluster uuid.UUID) bool {
	if backup.CheckFinished(s.Dir) == nil {
		return false
	}
	identity, err := replica.ReadIdentity(s.Dir, s.cfg.MemberID(), s.cfg.Cluster.Name)
	return err == nil && identity.Get().ClusterID == uid.ID(cluster)
}

// exportToBucket makes the restored log and state the start of a log under an unused prefix.
func (s *Storage) exportToBucket(ctx context.Context, b *bucket.Bucket, id uuid.UUID) error {
	// Check again, because loading the backup may have taken a long time.
	if err := s.checkUnused(ctx, b); err != nil {
		return err
	}

	snap, err := s.Machine.Snapshot()
	if err != nil {
		return err
	}

	state, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		_, err := snap.WriteTo(w)
		w.CloseWithError(err)
	}()

	base, baseTerm := s.WAL.Base()
	err = b.Import(ctx, bucket.Head{ClusterID: id, ClusterName: s.cfg.Cluster.Name, Epoch: snap.Term() >> termBits}, bucket.Source{
		State:    state,
		Snapshot: bucket.Snapshot{Index: snap.Index(), Base: base, BaseTerm: baseTerm},
		Base:     base,
		Entry:    func(index uint64) (bucket.Entry, error) { return bucketlog.ReadEntry(s.WAL, index) },
	})
	state.Close()
	<-written
	if err := errors.Join(err, snap.Close()); err != nil {
		return fmt.Errorf("write the backup to the bucket: %w", err)
	}

	return cacheMarkerFile(s.Dir).Save(cacheMarker{ClusterID: id})
}
