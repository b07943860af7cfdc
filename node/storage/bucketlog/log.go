package bucketlog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/internal/formats"
	"penstock/wal/bucket"
)

// stalledAfter is how long a write may take before the active node rejects new entries.
const stalledAfter = 2 * time.Second

// Log is the active node's log. An entry is durable when it is in the bucket and in the local log. Reads use only the
// local log. It implements replica.Log and cluster.Boundary.
type Log struct {
	replica.Log
	Writer *bucket.Writer
	Flush  time.Duration
}

// AppendLogs implements replica.Log. Group commit limits the entries that wait for the bucket.
func (l Log) AppendLogs(entries []*raft.Log) error {
	if err := l.Log.AppendLogs(entries); err != nil {
		return err
	}
	for _, e := range entries {
		if err := l.Writer.Append(entryOf(e)); err != nil {
			return WithExitCode(err)
		}
	}
	return nil
}

func entryOf(e *raft.Log) bucket.Entry {
	return bucket.Entry{Index: e.Index, Term: e.Term, Type: uint8(e.Type), Data: e.Data}
}

// StoreLog implements replica.Log.
func (l Log) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements replica.Log.
func (l Log) StoreLogs(entries []*raft.Log) error {
	if err := l.AppendLogs(entries); err != nil || len(entries) == 0 {
		return err
	}
	return l.WaitDurable(entries[len(entries)-1].Index, nil)
}

// Durable implements replica.Log.
func (l Log) Durable() uint64 { return min(l.Log.Durable(), l.Writer.Durable().Index) }

// WaitDurable implements replica.Log. It waits for as long as the bucket is unavailable. Unlike a failed fsync, a failed
// PUT is safe to retry, so the process need not end.
func (l Log) WaitDurable(index uint64, done <-chan struct{}) error {
	if err := l.Log.WaitDurable(index, done); err != nil {
		return err
	}
	return WithExitCode(l.Writer.WaitDurable(index, done))
}

// Unsynced implements replica.Log.
func (l Log) Unsynced() time.Duration { return max(l.Log.Unsynced(), l.Writer.Unsynced()) }

// Confirm implements cluster.Boundary.
func (l Log) Confirm(ctx context.Context) error { return l.Writer.Confirm(ctx) }

// CheckLease implements cluster.Boundary. An owner lease ends within the bucket lease, so a successor may deliver at once.
func (l Log) CheckLease(length time.Duration) error {
	if l.Writer.LeaseRemaining() < length {
		return errUnavailable
	}
	return l.CheckWrite()
}

var errUnavailable = errors.New("writes to the bucket are failing or too slow")

// CheckWrite implements cluster.Boundary. An idle active node notices an outage by its overdue beat.
func (l Log) CheckWrite() error {
	if l.Writer.Unsynced() > l.Flush+stalledAfter || l.Writer.LeaseRemaining() < stalledAfter {
		return errUnavailable
	}
	return l.Writer.Err()
}

// EntrySpacing implements cluster.Boundary. With several entries per flush, few requests miss the next object.
func (l Log) EntrySpacing() time.Duration { return max(l.Flush/8, 5*time.Millisecond) }

// WithExitCode attaches the matching exit code to an error from package bucket.
func WithExitCode(err error) error {
	switch {
	case errors.Is(err, bucket.ErrFenced):
		return &datadir.ExitError{Code: datadir.ExitFenced, Err: fmt.Errorf("%w; start this node again, and it becomes a standby", err)}
	case errors.Is(err, bucket.ErrDamaged):
		return &datadir.ExitError{Code: datadir.ExitDamage, Err: err}
	case errors.Is(err, formats.ErrOtherVersion):
		return &datadir.ExitError{Code: datadir.ExitVersion, Err: err}
	case errors.Is(err, bucket.ErrClosed): // the node stopped while the bucket was away
		return &datadir.ExitError{Code: datadir.ExitDrainFailed, Err: err}
	}
	return err
}
