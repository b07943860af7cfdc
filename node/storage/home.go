package storage

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster"
	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/node/config"
	"penstock/wal/bucket"
)

// Home is the place of the authoritative log: the nodes' disks, or a bucket.
type Home interface {
	// Open opens the node's log and state, and returns the log for the cluster. It may wait until ctx ends, and
	// then returns ErrStoppedEarly.
	Open(ctx context.Context) (replica.Log, error)

	// Configure completes the configuration of the cluster.
	Configure(cluster.Config) cluster.Config

	// Run does background work until ctx ends.
	Run(ctx context.Context, c *cluster.Cluster)

	// Ready returns an error while new entries cannot become durable.
	Ready() error

	// Oldest returns the lowest index whose entry may still be stored.
	Oldest() uint64

	// Close calls closeCluster at the right point. It also works after a failed Open.
	Close(closeCluster func() error) error
}

// NewHome returns the Home that wal.storage names. Only the Home in a bucket calls standby, as bucket.Config.Waiting,
// and waiting, with what keeps it from starting a new log.
func NewHome(s *Storage, metrics prometheus.Registerer, standby func(bucket.Head), waiting func(obstacle string)) Home {
	if s.cfg.WAL.Storage == config.StorageS3 {
		return &inBucket{local: s, metrics: metrics, standby: standby, waiting: waiting}
	}
	return onDisks{local: s, metrics: metrics}
}

// onDisks is the Home for wal.storage: clustered and disk.
type onDisks struct {
	local   *Storage
	metrics prometheus.Registerer
}

func (d onDisks) Open(context.Context) (replica.Log, error) {
	s := d.local
	if s.Dir.Has(cacheMarkerName) {
		return nil, OpenError("data directory", datadir.Foreign("%s is the cache of a log in a bucket, and needs wal.storage: s3", s.Dir.Path))
	}

	if err := s.openWAL(forNode, s.markLost, d.metrics); err != nil {
		return nil, OpenError("log", err)
	}
	if err := s.openCheckpoint(); err != nil {
		return nil, OpenError("state", err)
	}
	return repairableLog{s.WAL}, nil
}

func (d onDisks) Oldest() uint64 { return d.local.WAL.Stats().First }

func (onDisks) Configure(c cluster.Config) cluster.Config { return c }
func (onDisks) Run(context.Context, *cluster.Cluster)     {}
func (onDisks) Ready() error                              { return nil }
func (onDisks) Close(closeCluster func() error) error     { return closeCluster() }
