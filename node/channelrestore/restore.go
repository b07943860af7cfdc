// Package channelrestore brings back a deleted channel and its pending deliveries from the continuous backup
// (docs/internals/design/backup.md#restoring-one-channel). It runs on the operator's machine as a client of the API, so
// that no node needs the key to the backups.
package channelrestore

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"penstock/client"
	"penstock/internal/loop"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/salvage"
)

const (
	// backupWaitTimeout limits how long a restore waits for the deletion to reach the bucket.
	backupWaitTimeout  = 2 * time.Minute
	backupPollInterval = 250 * time.Millisecond
)

// Restore is one run of "penstock channel restore". It is not safe for concurrent use.
type Restore struct {
	Client   *client.Client
	Retry    client.Retry // for changes that fail temporarily
	Terminal Terminal
	// Fetch finds a restore point in the bucket, and passes it to use as a backup file.
	Fetch func(ctx context.Context, request chain.Request, use func(*chain.Fetched, io.Reader) error) error

	Channel      string
	Directory    string // for the dead letters, and a temporary copy of the log
	Reason       string
	DryRun       bool
	AllowReorder bool
	DeletionSeq  uint64 // of the audit record, or 0 for the latest deletion

	// ambiguous is set if the restore has picked one of several deletions by itself.
	ambiguous bool
}

// Terminal keeps the operator informed.
type Terminal interface {
	Notef(format string, v ...any)
	Warn(warnings []string)
	NewBar() Bar
}

// Bar is a progress bar. A total of 0 means unknown.
type Bar interface {
	Show(done, total uint64, text string)
	End()
}

// Run restores the channel as of the moment in request, or as of its deletion if request names none. Unless this is a dry
// run, a nil error means that the cluster has committed every pending delivery. After a failure, Run can be repeated, and
// sends nothing twice.
func (r *Restore) Run(ctx context.Context, request chain.Request) (*Report, error) {
	cluster, err := r.Client.Cluster(ctx)
	if err != nil {
		return nil, err
	}
	request.ClusterID = cmp.Or(request.ClusterID, cluster.ClusterID)

	var deletion *salvage.Deletion
	if request.Before.IsZero() && request.BeforeIndex == 0 {
		if deletion, request.Before, err = r.findDeletion(ctx); err != nil {
			return nil, err
		}

		// The audit record precedes the deletion in the log, and the entries in between may hold events and outcomes, so
		// read on until the deletion itself.
		request.Until = deletion.In
	} else {
		r.Terminal.Notef("warning: events from after the chosen moment are left out, even if they came before the deletion; " +
			"to get them all, leave out --before and --before-index")
	}

	// Reserve the channel first, because reading the backup can take a long time and producers do not retry a 404.
	if err := r.reserve(ctx); err != nil {
		if client.Unknown(err) || ctx.Err() != nil {
			r.release(ctx)
		}
		return nil, err
	}

	r.awaitBackup(ctx, cluster.StateHash.Index)
	report, err := r.restore(ctx, request, deletion, cluster.FeatureLevel)
	if err != nil && !r.DryRun {
		r.release(ctx)
	}
	return report, err
}

// awaitBackup waits until the bucket holds the log up to index. It gives up silently, because reading the backup later
// shows whether it reaches far enough.
func (r *Restore) awaitBackup(ctx context.Context, index uint64) {
	ctx, cancel := context.WithTimeout(ctx, backupWaitTimeout)
	defer cancel()

	for announced := false; ; announced = true {
		status, err := r.Client.Status(ctx, 0)
		if err != nil || status.Backup.Continuous == nil || status.Backup.Continuous.SavedIndex >= index {
			return
		}

		if !announced {
			r.Terminal.Notef("waiting for the next upload of the log")
		}
		if !loop.Sleep(ctx, backupPollInterval) {
			return
		}
	}
}

func (r *Restore) restore(ctx context.Context, request chain.Request, deletion *salvage.Deletion, clusterLevel uint64) (*Report, error) {
	var old *salvage.Channel
	err := r.Fetch(ctx, request, func(fetched *chain.Fetched, in io.Reader) (err error) {
		// The channel goes live at once, so a forged one would receive real events. A backup that contains this
		// cluster's deletion is known to be ours, but a restore to a chosen moment has no such proof.
		if err := fetched.CheckOneWriter(); err != nil && deletion == nil {
			return err
		}

		old, err = salvage.Open(in, r.Channel, r.Directory, deletion)
		return err
	})
	if err != nil {
		return nil, err
	}
	defer old.Close()

	// An older node would misread the spec, and ignore the marks on the copies, such as that a filter has yet to judge one.
	if level := old.FeatureLevel(); level > clusterLevel {
		return nil, fmt.Errorf("the backup has feature level %d, but the cluster is at level %d; finish its upgrade, and run this command again",
			level, clusterLevel)
	}

	// Read everything once before the first copy, so that a fault in the backup cannot stop the restore halfway.
	report, err := r.survey(ctx, old)
	if err != nil {
		return nil, err
	}
	// An empty channel was probably created after the deletion that matters, and its restore would block the right one.
	if r.ambiguous && report.Total == 0 {
		return nil, fmt.Errorf("nothing was pending at the latest deletion of %s; choose one of its deletions with --deletion, "+
			"which `penstock audit` lists", r.Channel)
	}
	if err := r.checkTarget(ctx, old, report); err != nil {
		return nil, err
	}

	if !r.DryRun {
		if err := r.copyDeliveries(ctx, old, report); err != nil {
			return nil, err
		}
	}

	r.Terminal.Warn(lossWarnings(old))
	if warnings, err := r.stateWarnings(ctx, old); err != nil {
		r.Terminal.Notef("warning: could not check which sources and emitters are paused: %v", err)
	} else {
		r.Terminal.Warn(warnings)
	}
	return report, nil
}
