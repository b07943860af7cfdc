package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
	"penstock/cluster/snapshot"
	"penstock/internal/loop"
	"penstock/internal/waitlock"
)

// snapshotter takes a local snapshot whenever one is due.
type snapshotter struct {
	*base
	mu waitlock.Mutex // one snapshot at a time, because Raft would queue them without a bound
}

const (
	snapshotCheckInterval = 50 * time.Millisecond // the log keeps at least two such intervals of writes
	snapshotTimeout       = 10 * time.Minute
	snapshotRetry         = 30 * time.Second // after one that failed
)

var errNoSpace = errors.New("not enough free space")

// run takes snapshots when they are due.
func (s *snapshotter) run(ctx context.Context) {
	var quiet quietLog
	log := s.replica.Log
	for range loop.Changes(ctx, snapshotCheckInterval, time.Second, s.view.applied.Wait) {
		grown := log.Grown.Load()
		interval := s.interval()
		if s.view.instance() == nil || s.replica.Snapshots.Pending() != nil {
			continue
		}

		due := grown >= interval
		if !due {
			quiet.observe(logGrowth{sinceSnapshot: grown, betweenSnapshots: log.Between.Load(), payload: log.Payload.Load()})
			due = quiet.snapshotDue(interval)
		}
		if !due || !s.mu.TryLock() {
			continue
		}

		err := s.take()
		s.mu.Unlock()
		if err != nil && ctx.Err() == nil {
			s.logger.Warn("snapshot", "error", err)
			loop.Sleep(ctx, snapshotRetry)
		}
	}
}

// take has Raft write a snapshot, and then advances the floor. It returns errNoSpace if the snapshot is unlikely to fit.
func (s *snapshotter) take() error {
	in := s.view.instance()
	if in == nil {
		return fmt.Errorf("take snapshot: %w", ErrNoLeader)
	}

	// Raft would refuse too, but it would log that as a failure, and return only the error's text.
	if s.replica.Snapshots.Pending() != nil {
		return fmt.Errorf("take snapshot: %w", errCatchingUp)
	}

	if m := s.replica.Snapshots.Newest(); m != nil && s.cfg.SnapshotSpace != nil {
		if space := s.cfg.SnapshotSpace(); m.Size > space { // the next one will be about as large
			return fmt.Errorf("take snapshot: %w: the last one has %d bytes, and only %d are available", errNoSpace, m.Size, max(0, space))
		}
	}

	// Raft applies nothing while the state machine writes the snapshot's checkpoint. Taking a checkpoint first leaves
	// little to write at that point.
	if err := s.replica.State.Checkpoint(); err != nil {
		return fmt.Errorf("take snapshot: %w", err)
	}

	ctx, cancel := context.WithTimeout(s.life.ctx, snapshotTimeout)
	defer cancel()
	grown := s.replica.Log.Grown.Load()
	switch err := await(ctx, in.raft.Snapshot()); {
	case errors.Is(err, raft.ErrNothingNewToSnapshot): // the two newest are still the same
		s.replica.Log.Between.Add(grown)
	case err != nil:
		return fmt.Errorf("take snapshot: %w", err)
	default:
		s.replica.Log.Between.Store(grown)
	}

	s.replica.Log.Grown.Add(-grown)
	s.replica.Floor.Advance()
	return nil
}

// interval returns the log bytes between snapshots. It is at least the size of the state, to limit rewriting.
func (s *snapshotter) interval() int64 {
	due := s.cfg.SnapshotBytes
	if m := s.replica.Snapshots.Newest(); m != nil {
		due = max(due, m.Size)
	}
	return due
}

// TakeSnapshot takes a snapshot of this node's state now. An unchanged state is not an error.
func (c *Cluster) TakeSnapshot() error {
	c.snapshots.mu.Lock()
	defer c.snapshots.mu.Unlock()
	return c.snapshots.take()
}

// Export takes a snapshot and holds the log that belongs to it, for a backup. The caller must close the result.
func (c *Cluster) Export() (*snapshot.Export, error) { return c.replica.Floor.Export(c.TakeSnapshot) }

// HoldLog holds the whole log, for a continuous backup. The caller must move and release the hold.
func (c *Cluster) HoldLog() *snapshot.Hold { return c.replica.Floor.Hold() }

// ReleaseLog deletes the log that nothing needs any more. The node also does that by itself, but less often.
func (c *Cluster) ReleaseLog() { c.replica.Floor.Advance() }

// LogMayGo returns the index below which snapshots and Raft no longer need the log, or 0 without two snapshots.
func (c *Cluster) LogMayGo() uint64 {
	behind, ok := c.replica.Snapshots.Behind()
	if !ok {
		return 0
	}
	return behind + 1
}

// quietLog detects the end of a burst of writes. Two early snapshots then free the log of that burst, so that a restart
// doesn't have to replay it.
type quietLog struct {
	since   time.Time // when the present quiet began
	atStart logGrowth // as of since
	latest  logGrowth
}

// logGrowth says how many bytes have been written to the log.
type logGrowth struct {
	sinceSnapshot    int64 // since the newest snapshot
	betweenSnapshots int64 // between the two newest snapshots
	payload          int64 // the total payload stored
}

const (
	quietFor   = 10 * time.Second
	quietBytes = 128 << 10 // payload that still counts as quiet, such as attempts at a dead destination
	quietWorth = 8         // an early snapshot must free at least 1/quietWorth of the interval
)

// observe notes the log's present size. The quiet begins anew after a snapshot, or after more than a trickle of writes.
func (q *quietLog) observe(now logGrowth) {
	q.latest = now

	snapshotTaken := now.sinceSnapshot < q.atStart.sinceSnapshot
	busy := now.payload-q.atStart.payload > quietBytes
	if q.since.IsZero() || snapshotTaken || busy {
		q.since = time.Now()
		q.atStart = now
	}
}

// snapshotDue reports whether an early snapshot is worthwhile, given that a regular one is due after interval bytes.
func (q *quietLog) snapshotDue(interval int64) bool {
	// The log is retained from the older of two snapshots, so the bytes between them can be freed too.
	freeable := q.latest.sinceSnapshot + q.latest.betweenSnapshots
	return q.latest.sinceSnapshot > 0 && freeable >= interval/quietWorth && time.Since(q.since) >= quietFor
}

// transferMustYield implements snapshot.Floor.MustYield. A distant nonvoter may never keep up with ingest, and must not
// stop it. A transfer that restores a vote continues, because the cluster's safety comes first.
func (c *Cluster) transferMustYield(id string) bool {
	in := c.view.instance()
	if in == nil || c.cfg.LogAlmostFull == nil || !c.cfg.LogAlmostFull() {
		return false
	}

	s := seatOf(in.raft.GetConfiguration().Configuration().Servers, peer.NameOf(id))
	return s.voter() == "" && !s.replacing()
}
