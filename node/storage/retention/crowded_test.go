package retention

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/wal"
)

func TestSpaceIsShortBeforeASharedDiskReachesTheLowWaterMark(t *testing.T) {
	const gib = 1 << 30
	const unknown = -1

	// Space is short once the log has 3/4 of what the disk can give it above the low-water mark. For a log of 6 GiB and a
	// mark of 1 GiB, that is when 3 GiB are free.
	for free, want := range map[int64]bool{unknown: false, 50 * gib: false, 4 * gib: false, 3 * gib: true} {
		stats := wal.Stats{MaxBytes: 600 * gib, SegmentBytes: 64 << 20, RetainedBytes: 6 * gib, LowWaterBytes: gib, FreeBytes: free}
		require.Equal(t, want, new(LogKeeper).short(stats), "%d bytes are free", free)
	}
}
