package cluster

import (
	"log/slog"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/wal"
)

// A snapshot is normally due after a fixed amount of log (interval). When a large burst of writes has ended, one is
// taken early to free the disk space, but not while the log still grows or after a small burst.
func TestAfterABurstASnapshotIsDueEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 128 << 20
		var q quietLog

		// dueWithin reports whether a snapshot becomes due within some seconds, while the log has grown by a fixed amount since
		// the last one.
		dueWithin := func(grown int64, seconds int) (due bool) {
			for range seconds * 4 {
				q.observe(logGrowth{sinceSnapshot: grown, payload: grown})
				due = q.snapshotDue(interval) || due
				time.Sleep(time.Second / 4)
			}
			return due
		}

		// An early snapshot needs ten quiet seconds, and must free an eighth of the interval, which is 16 MiB.
		require.False(t, dueWithin(1<<20, 60), "the burst is too small")
		for grown := int64(1 << 20); grown < interval; grown += 2 << 20 {
			require.False(t, dueWithin(grown, 1), "the log is still growing")
		}

		require.True(t, dueWithin(100<<20, 12))
		require.False(t, dueWithin(1<<20, 12), "a snapshot has just been taken")

		require.False(t, dueWithin(20<<20, 9))
		require.True(t, dueWithin(20<<20+1000, 3), "a trickle does not restart the ten seconds")
	})
}

// An early snapshot frees the log of a burst once writes have become quiet. The trickle of entries from retrying a dead
// destination must count as quiet, even with a small snapshot interval.
func TestAttemptsAtADeadDestinationDoNotKeepTheLogOfABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 4 << 20
		var q quietLog

		due := false
		for grown := int64(1 << 20); !due && grown < interval/2; grown += 2 << 10 { // 8 KiB a second
			q.observe(logGrowth{sinceSnapshot: grown, payload: grown})
			due = q.snapshotDue(interval)
			time.Sleep(time.Second / 4)
		}

		require.True(t, due)
	})
}

// The log is compacted only up to the older of two snapshots, so a snapshot at the end of a burst does not free it.
// Exactly one more is taken once writes have become quiet.
func TestLogOfABurstIsDroppedEvenIfASnapshotEndedTheBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 128 << 20
		var q quietLog
		taken := 0
		grown := int64(1000)                // since the newest snapshot
		between := int64(interval + 50<<20) // between the two newest

		// The node checks four times a second, for a minute.
		for range 60 * 4 {
			q.observe(logGrowth{sinceSnapshot: grown, betweenSnapshots: between, payload: grown})
			if q.snapshotDue(interval) {
				taken++
				between = grown
				grown = 0
			}
			time.Sleep(time.Second / 4)
		}

		require.Equal(t, 1, taken)
	})
}

// A node takes an early snapshot to free the log once writes have become quiet. It takes none if the log has not grown
// since the last one, however much lies between the two newest.
func TestAnIdleNodeTakesNoSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const grown, between, payload, interval = 0, 50 << 20, 0, 128 << 20
		var q quietLog

		// The node checks four times a second, for a minute.
		for range 60 * 4 {
			q.observe(logGrowth{sinceSnapshot: grown, betweenSnapshots: between, payload: payload})
			require.False(t, q.snapshotDue(interval))
			time.Sleep(time.Second / 4)
		}
	})
}

// Raft computes the range of a compaction from the end of the log that it remembers. If a new leader cuts the log back to the
// snapshot meanwhile, that range covers the whole log.
func TestACompactionThatMeetsATruncationKeepsTheLog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		network := newPartitions(nodes...)

		// The compaction waits until the truncation is done, and the append after the truncation waits for the compaction.
		compacting, truncated, compacted := make(chan struct{}), make(chan struct{}), make(chan struct{})
		interleave := func(from uint64, do func() error) error {
			if isCompaction := from <= 1; isCompaction {
				close(compacting)
				<-truncated
				defer close(compacted)
				return do()
			}

			err := do()
			close(truncated)
			<-compacted
			return err
		}

		logs := map[*testNode]*wal.Log{}
		for _, n := range nodes {
			l, err := wal.Open(filepath.Join(n.dir, "wal"), wal.Config{SegmentBytes: walSegment, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			t.Cleanup(func() { n.stop(); l.Close() })
			logs[n] = l
			n.startWithLog(interceptedLog{Log: realLog{l}, aroundDelete: interleave})
		}
		old := awaitLeader(t, nodes...)
		old.propose(t, "pending")
		awaitSameCommands(t, nodes...)
		pending := lastIndexIn(logs[old])

		// The leader is cut off with as many uncommitted entries as TrailingLogs, and takes its first snapshot.
		others := otherNodes(nodes, old)
		network.separate(old, others...)
		go old.c.Propose(within(t, time.Second), []byte("never committed"))
		wait.Until(t, time.Second, func() bool { return lastIndexIn(logs[old]) > pending }, "the leader stores the entry")
		go old.c.TakeSnapshot()
		<-compacting

		commit(t, "committed", others...)
		network.reconnect(old, others...)
		<-compacted

		require.NoError(t, logs[old].GetLog(pending, new(raft.Log)), "the entry is committed, and the state still needs it")
		awaitSameCommands(t, nodes...)
	})
}
