package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A node takes one early snapshot after a burst. It takes none while the log grows, or after a small burst.
func TestAfterABurstASnapshotIsDueEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 128 << 20
		var q quietLog
		look := func(grown int64, seconds int) (due bool) {
			for range seconds * 4 {
				due = q.due(grown, 0, grown, interval) || due
				time.Sleep(time.Second / 4)
			}
			return due
		}
		require.False(t, look(1<<20, 60), "too little")
		for grown := int64(1 << 20); grown < interval; grown += 2 << 20 {
			require.False(t, look(grown, 1), "it grows")
		}
		require.True(t, look(100<<20, 12))
		require.False(t, look(1<<20, 12), "one was taken")
		require.False(t, look(20<<20, 9))
		require.True(t, look(20<<20+1000, 3), "a trickle is quiet")
	})
}

// Attempts at a destination that is down must not make the log look busy. Their rate is the same when snapshots are
// frequent.
func TestAttemptsAtADeadDestinationDoNotKeepTheLogOfABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 4 << 20
		var q quietLog
		due := false
		for grown := int64(1 << 20); !due && grown < interval/2; grown += 2 << 10 { // 8 KiB a second
			due = q.due(grown, 0, grown, interval)
			time.Sleep(time.Second / 4)
		}
		require.True(t, due)
	})
}

// A snapshot from the end of the burst retains the log before it until the next snapshot. The reason is that the log is
// compacted only up to the older of two.
func TestLogOfABurstIsDroppedEvenIfASnapshotEndedTheBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 128 << 20
		var q quietLog
		taken, grown, between := 0, int64(1000), int64(interval+50<<20)
		for range 60 * 4 {
			if q.due(grown, between, grown, interval) {
				taken, grown, between = taken+1, 0, grown
			}
			time.Sleep(time.Second / 4)
		}
		require.Equal(t, 1, taken)
	})
}

// Without new entries no snapshot is due, no matter how much log the two newest retain.
func TestAnIdleNodeTakesNoSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q quietLog
		for range 60 * 4 {
			require.False(t, q.due(0, 50<<20, 0, 128<<20))
			time.Sleep(time.Second / 4)
		}
	})
}
