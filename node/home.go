package node

import (
	"context"

	"penstock/cluster"
	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/node/config"
)

// logHome is the place of the authoritative log: the nodes' disks, or a bucket.
type logHome interface {
	// open opens the node's log and state, and returns the log for the cluster. It may wait until ctx ends.
	open(ctx context.Context) (replica.Log, error)
	// configure completes the configuration of the cluster.
	configure(cluster.Config) cluster.Config
	// run does background work until ctx ends.
	run(ctx context.Context)
	// ready returns an error while new entries cannot become durable.
	ready() error
	// close calls closeCluster at the right point. It also works after a failed open.
	close(closeCluster func() error) error
}

func newLogHome(n *Node) logHome {
	if n.cfg.WAL.Storage == config.StorageS3 {
		return &inBucket{node: n}
	}
	return onDisks{n}
}

// onDisks is the logHome for wal.storage: clustered and disk.
type onDisks struct{ node *Node }

func (d onDisks) open(context.Context) (replica.Log, error) {
	n := d.node
	if n.dir.Has(cacheMarkerName) {
		return nil, startError("data directory", datadir.Foreign("%s is the cache of a log in a bucket, and needs wal.storage: s3", n.dir.Path))
	}
	if err := n.openLog(); err != nil {
		return nil, startError("log", err)
	}
	if err := n.openCheckpoint(); err != nil {
		return nil, startError("state", err)
	}
	return repairableLog{n.wal}, nil
}

func (onDisks) configure(c cluster.Config) cluster.Config { return c }
func (onDisks) run(context.Context)                       {}
func (onDisks) ready() error                              { return nil }
func (onDisks) close(closeCluster func() error) error     { return closeCluster() }
