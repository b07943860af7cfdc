package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/replica"
)

// A snapshot brings the log only from the floor on. The node copies the older entries afterwards, and nothing waits for that
// except the removal of the last member that has them, and a readiness probe that asks for it
// (docs/internals/design/replication.md#copying-the-history). Package
// node/storage/historycopy does the copying, and this file has what it needs of the cluster.

// HistoryCopy is the state of a node's copy of the history. It is a part of the node's report.
type HistoryCopy struct {
	// Last is the newest entry that the node has copied, or 0 if it has no copies. They reach down to its log's base.
	Last uint64 `json:"last,omitempty"`
	// Obstacle is why the node isn't copying the history that it lacks, or "".
	Obstacle CopyObstacle `json:"obstacle,omitempty"`
}

// CopyObstacle is a reason why a node doesn't copy the history that it lacks.
type CopyObstacle string

// The obstacles.
const (
	ObstacleSpace   CopyObstacle = "space"   // more copies would make its space short
	ObstacleMaxAge  CopyObstacle = "max-age" // the rest is past its wal.max_age
	ObstacleOldLog  CopyObstacle = "old-log" // its log can't grow at the old end, so it would need a new disk
	ObstacleNoPeer  CopyObstacle = "no-peer" // no live member that it may copy from has older entries
	ObstacleFailure CopyObstacle = "failure" // its last attempt has failed, and its log says why
)

// baseWithoutCopies returns the base that the node's log would have if it had copied nothing.
func (r report) baseWithoutCopies() uint64 { return max(r.Base, r.HistoryCopy.Last) }

// KeepsUp reports whether this node has stored and applied as much as the leader had at its last report.
func (c *Cluster) KeepsUp() bool {
	leader, ok := c.view.reports.get(c.Leader())
	if !ok || time.Since(leader.heard) > reportFresh {
		return false
	}

	applied, _ := c.replica.State.Applied()
	installing := c.replica.Snapshots.Pending() != nil
	return c.caughtUp.Load() && !installing && applied >= leader.Applied && c.replica.Log.Durable() >= leader.Self.LastIndex
}

// ReadLogOf fetches another member's entries from index first up to last, which must be committed. It fails unless the
// member has that entry, which proves that its earlier ones are committed too. It leaves out the entries that the member
// can't read. The caller must limit the range, because all entries are held in memory.
func (c *Cluster) ReadLogOf(ctx context.Context, nodeID string, first uint64, last replica.Position) ([]*raft.Log, error) {
	return c.repair.ReadUpTo(ctx, nodeID, first, last)
}

// ReleaseCopies deletes copied history below index, as snapshot.Floor.ReleaseCopies describes.
func (c *Cluster) ReleaseCopies(index uint64, drop func(below uint64)) (held bool) {
	return c.replica.Floor.ReleaseCopies(index, drop)
}
