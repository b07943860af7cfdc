package bucketlog

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster"
	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/internal/loop"
	"penstock/wal/bucket"
)

const (
	// collectLag is the age of the mark up to which a round collects. A standby has read that far by then, so it
	// does not need the packs.
	collectLag = 3 * time.Second
	// packAfter limits the small objects that a cold start must read.
	packAfter = 1024
	// A snapshot whose only purpose is to free packs waits for freeInterval, and uses at most freeRate bytes per second.
	freeInterval = 10 * time.Minute
	freeRate     = 256 << 10

	retryAfter = 30 * time.Second
)

// Cluster is the part of cluster.Cluster that a Collection uses.
type Cluster interface {
	Status() cluster.Status
	Export() (*snapshot.Export, error)
	Repair(index uint64)
}

// Collection decides when the active node writes packs and snapshots to the bucket. All exported fields are required.
type Collection struct {
	Log     Log
	Cluster Cluster
	Logger  *slog.Logger
	// Due returns the index up to which the log must go to meet wal.max_age.
	Due func() uint64
	// Oldest is set to the lowest index that the bucket may have.
	Oldest *atomic.Uint64

	collector *bucket.Collector
	mayFree   time.Time
	swept     bool // the bucket has no objects that a collection has replaced
}

// Run collects until ctx ends. It fails if the catalog in the bucket is unreadable.
func (c *Collection) Run(ctx context.Context) (err error) {
	if c.collector, err = c.Log.Writer.Collector(ctx); err != nil && ctx.Err() == nil {
		return err
	}

	c.mayFree = time.Now().Add(freeInterval)
	for pause := collectLag; ; {
		mark := c.Log.Writer.Durable()
		if !loop.Sleep(ctx, pause) {
			return nil
		}

		pause = collectLag
		if err := c.round(ctx, mark); err != nil && ctx.Err() == nil {
			c.Logger.Warn("cannot collect the bucket; will retry", "error", err)
			pause = retryAfter
		}
	}
}

// round does the bucket maintenance that is due, if any: it uploads a snapshot, packs small objects, or sweeps.
func (c *Collection) round(ctx context.Context, mark bucket.Mark) error {
	status := c.Cluster.Status()
	src := bucket.Source{Base: status.BaseIndex, Entry: c.entry}
	switch {
	case c.snapshotDue(status):
		x, err := c.Cluster.Export() // holds the log after x.Base until it is closed
		if err != nil {
			return err
		}
		defer x.Close()
		src.State, src.Base = x.State, x.Base
		src.Snapshot = bucket.Snapshot{Index: x.Index, Base: x.Base, BaseTerm: x.BaseTerm}
		c.mayFree = time.Now().Add(max(freeInterval, time.Duration(x.State.Size()/freeRate)*time.Second))
	case mark.Number-c.collector.Collected().Number >= packAfter:
		// Pack the small objects, without a new snapshot.
	case c.swept:
		return nil
	default:
		return c.noteSweep(c.collector.Sweep(ctx))
	}

	if err := c.noteSweep(c.collector.Collect(ctx, mark, src)); err != nil {
		return err
	}
	c.Logger.Info("bucket collected", "object", mark.Number, "snapshot", c.collector.Snapshot().Index, "base", c.collector.Snapshot().Base)
	return nil
}

// noteSweep records the result of an operation that ends with a sweep, and returns err.
func (c *Collection) noteSweep(err error) error {
	c.swept = err == nil
	if c.swept {
		c.Oldest.Store(c.oldest())
	}
	return err
}

func (c *Collection) oldest() uint64 {
	return min(c.collector.Snapshot().Base, c.collector.Collected().Index) + 1
}

func (c *Collection) snapshotDue(local cluster.Status) bool {
	stored := c.collector.Snapshot()
	newer := local.SnapshotIndex > stored.Index
	cannotPack := local.BaseIndex > max(stored.Base, c.collector.Collected().Index)
	frees := local.Horizon > stored.Base+1 && time.Now().After(c.mayFree)
	due := c.Due()
	erases := c.oldest() <= due && local.Horizon > due
	return local.Ready && (newer || cannotPack || frees || erases)
}

func (c *Collection) entry(index uint64) (bucket.Entry, error) {
	e, err := ReadEntry(c.Log, index)
	if hraft.IsDamage(err) {
		c.Cluster.Repair(index) // records the damage
	}
	return e, err
}

// ReadEntry reads an entry of the local log for the bucket.
func ReadEntry(log hraft.Log, index uint64) (bucket.Entry, error) {
	var e raft.Log
	if err := log.GetLog(index, &e); err != nil {
		return bucket.Entry{}, fmt.Errorf("read entry %d of the local log: %w", index, err)
	}
	return entryOf(&e), nil
}
