package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A snapshot is taken early once after a burst, never while the log grows, and not for a little.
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

// Where snapshots are taken often, the attempts at a destination that is down must not pass for a log in use: they are as many there as elsewhere.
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

// A snapshot that was taken as the burst ended holds what came before it, until there is another: the log goes behind the older of two.
func TestTheLogOfABurstGoesAlsoWhenASnapshotEndedIt(t *testing.T) {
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

// Where nothing new has come there is no snapshot to take, whatever log the two newest leave.
func TestAnIdleNodeTakesNoSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q quietLog
		for range 60 * 4 {
			require.False(t, q.due(0, 50<<20, 0, 128<<20))
			time.Sleep(time.Second / 4)
		}
	})
}
