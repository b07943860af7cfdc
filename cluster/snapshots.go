package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotter takes a local snapshot whenever one is due.
type snapshotter struct {
	*base
	mu sync.Mutex // one snapshot at a time, because Raft would queue them without a bound
}

const (
	snapshotLook    = 250 * time.Millisecond
	snapshotTimeout = 10 * time.Minute
	snapshotRetry   = 30 // seconds after one that failed
)

var errNoRoom = errors.New("no room for it")

// run takes snapshots when they are due and replaces the Raft instance when an installation asks for it.
func (s *snapshotter) run(ctx context.Context) {
	tick := time.NewTicker(snapshotLook)
	defer tick.Stop()
	var failed atomic.Int64 // when the last snapshot did, unix seconds
	var rest quietLog
	for {
		select {
		case <-tick.C:
			if grown, due := s.replica.Log.Grown.Load(), s.interval(); grown < due && !rest.due(grown, s.replica.Log.Between.Load(), s.replica.Log.Payload.Load(), due) || time.Now().Unix()-failed.Load() < snapshotRetry || !s.mu.TryLock() {
				continue
			}
			s.life.wg.Go(func() { // beside the loop: a large state takes its time, and a rebuild must not wait for it
				defer s.mu.Unlock()
				if err := s.take(); err != nil && ctx.Err() == nil {
					failed.Store(time.Now().Unix())
					s.logger.Warn("snapshot", "error", err)
				}
			})
		case <-ctx.Done():
			return
		}
	}
}

func (s *snapshotter) take() error {
	in := s.view.instance()
	if in == nil {
		return fmt.Errorf("take snapshot: %w", ErrNoLeader)
	}
	if m := s.replica.Snapshots.Newest(); m != nil && s.cfg.SnapshotRoom != nil {
		if room := s.cfg.SnapshotRoom(); m.Size > room { // about what another takes
			return fmt.Errorf("take snapshot: %w: the last one has %d bytes, the disk %d beside what the log needs", errNoRoom, m.Size, max(0, room))
		}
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

// interval is how much log must have come since the last snapshot for another: as much as the state itself is large, so that a
// node with a large state does not write it over and over.
func (s *snapshotter) interval() int64 {
	due := s.cfg.SnapshotBytes
	if m := s.replica.Snapshots.Newest(); m != nil {
		due = max(due, m.Size)
	}
	return due
}

// TakeSnapshot takes a snapshot of this node's state now. Nothing new since the last one is no error.
func (c *Cluster) TakeSnapshot() error {
	c.snapshots.mu.Lock()
	defer c.snapshots.mu.Unlock()
	return c.snapshots.take()
}

// LogMayGo is the index below which the log may go as far as snapshots and Raft are concerned: only what is needed or kept still
// holds it. 0 while there are fewer than two snapshots.
func (c *Cluster) LogMayGo() uint64 {
	behind, ok := c.replica.Snapshots.Behind()
	if !ok {
		return 0
	}
	return behind + 1
}

// quietLog finds out that a burst is over: then snapshots are taken early, so that the log of the burst goes and a restart does not
// replay it. It takes two, since the log goes behind the older one.
type quietLog struct {
	since          time.Time
	grown, payload int64 // then
}

const (
	quietFor   = 10 * time.Second
	quietBytes = 128 << 10 // quiet: in that time no more payload came, as it does from the attempts at a destination that is down
	quietWorth = 8         // worth a snapshot: a part of the interval has come since the last but one
)

// due is asked with every look; grown is the disk that was written since the last snapshot, between that from the one before it to that, payload all
// that was ever stored.
func (q *quietLog) due(grown, between, payload, interval int64) bool {
	if q.since.IsZero() || grown < q.grown || payload-q.payload > quietBytes {
		q.since, q.grown, q.payload = time.Now(), grown, payload
		return false
	}
	return grown > 0 && grown+between >= interval/quietWorth && time.Since(q.since) >= quietFor
}
