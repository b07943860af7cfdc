package storage

import (
	"context"
	"errors"
	"io/fs"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/datadir"
	"penstock/internal/formats"
	"penstock/internal/vfs"
	"penstock/node/storage/bucketlog"
	"penstock/wal/bucket"
)

const cacheMarkerName = "bucket-cache"

// cacheMarker says that a data directory is only the cache of a log in a bucket. A node discards log and state
// only in such a directory, and only if the bucket has that cluster's log.
type cacheMarker struct {
	ClusterID uuid.UUID `json:"cluster_id"`
	// Discard is set from the moment that the cache is found unusable until it is removed.
	Discard bool `json:"discard,omitempty"`
}

// cacheDir is the data directory of a node with wal.storage: s3.
type cacheDir struct {
	*Storage
	metrics prometheus.Registerer
}

func cacheMarkerFile(dir datadir.Dir) datadir.Sealed {
	return dir.Sealed(cacheMarkerName, "PSbk", formats.Version)
}

// bind checks that directory and bucket belong together. Only a node with an empty directory starts a new log.
func (d cacheDir) bind(ctx context.Context, b *bucket.Bucket) (m cacheMarker, err error) {
	err = cacheMarkerFile(d.Dir).Load(&m)
	empty := errors.Is(err, fs.ErrNotExist)
	if err != nil && !empty {
		return m, err
	}
	if empty && !d.Fresh {
		return m, datadir.Foreign("%s holds a log of another wal.storage; move it with a backup (docs/reference/bucket.md)", d.Dir.Path)
	}

	head, err := b.Head(ctx)
	if empty && errors.Is(err, bucket.ErrNotFound) {
		d.log.Info("the bucket has no log under this prefix; starting a new one", "bucket", d.cfg.WAL.S3.Bucket, "prefix", d.cfg.WAL.S3.Prefix)
		head, err = b.Create(ctx, d.cfg.Cluster.Name)
	}
	if err != nil && !errors.Is(err, bucket.ErrNotFound) {
		return m, err
	}

	switch {
	case !empty && head.ClusterID != m.ClusterID:
		return m, datadir.Foreign("%s caches the log of cluster %x, which is not under this prefix; check wal.s3, or use an empty directory", d.Dir.Path, m.ClusterID[:])
	case head.ClusterName != d.cfg.Cluster.Name:
		return m, datadir.Foreign("the log under this prefix belongs to cluster %q, not to %q", head.ClusterName, d.cfg.Cluster.Name)
	case empty:
		m.ClusterID = head.ClusterID
		return m, cacheMarkerFile(d.Dir).Save(m)
	}
	return m, nil
}

// open opens log and state, and starts them anew if they are unusable.
func (d cacheDir) open(m cacheMarker) (*bucketlog.Cache, error) {
	if !m.Discard {
		cache, err := d.openFiles()
		if err == nil || IsOtherVersion(err) {
			return cache, err
		}
		d.log.Warn("the local copy of the log is unusable; reading it from the bucket again", "error", err)
	}

	if err := d.discard(m.ClusterID); err != nil {
		return nil, err
	}
	return d.openFiles()
}

func (d cacheDir) openFiles() (*bucketlog.Cache, error) {
	if err := d.openWAL(forNode, func(why error) error { return why }, d.metrics); err != nil {
		return nil, err
	}
	if err := d.openCheckpoint(); err != nil {
		return nil, err
	}
	return bucketlog.OpenCache(repairableLog{d.WAL}, d.StateMachine())
}

func (d cacheDir) discard(cluster uuid.UUID) error {
	_ = d.CloseFiles() // their content no longer matters
	d.WAL, d.store, d.Machine = nil, nil, nil
	d.closing.Store(false)

	if err := cacheMarkerFile(d.Dir).Save(cacheMarker{ClusterID: cluster, Discard: true}); err != nil {
		return err
	}
	if err := errors.Join(vfs.RemoveAll(d.Dir.FS, d.Dir.Join(logDir)), d.Dir.Remove(checkpointName)); err != nil {
		return err
	}
	return cacheMarkerFile(d.Dir).Save(cacheMarker{ClusterID: cluster})
}
