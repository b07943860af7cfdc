package wal

import (
	"errors"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// On a full disk, the log continues in its preallocated segment files (spares), and in the space that it frees by
// deleting its reserve file. It can restart in that state, and recovers by itself once there is space.
func TestFullDiskUsesSparesAndReserveBeforeItFails(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		mem := memfs.New()
		cfg := testConfig(t, mem)
		cfg.SpaceCheck = time.Millisecond
		cfg.ReserveBytes = 2 * cfg.SegmentBytes
		cfg.LowWaterBytes = 2 * cfg.SegmentBytes
		cfg.StallTimeout = 20 * time.Second
		l, err := Open(testDir, cfg)
		require.NoError(t, err)

		awaitStats(t, l, "the reserve and a spare are ready", func(s Stats) bool { return s.ReserveBytes == cfg.ReserveBytes && s.Spares == 1 })
		require.False(t, l.Stats().LowWater)
		s := l.Stats()
		require.Equal(t, s.RetainedBytes+s.ReserveBytes+cfg.SegmentBytes, s.DiskBytes)

		// Another program fills the disk. The log releases the reserve at once, and does not count it as space.
		mem.SetCapacity(usedBytes(t, mem) + cfg.SegmentBytes/4)
		awaitStats(t, l, "space is low", func(s Stats) bool { return s.LowWater && s.ReserveBytes == 0 && s.FreeBytes >= 0 })

		// The log continues in the tail, the spare, and two more segments from the reserve.
		store := func(n int) {
			for range n {
				require.NoError(t, l.StoreLog(entry(l.Stats().Last+1, term1, 7000)))
			}
		}
		store(3 * 3) // three segments of three entries
		require.True(t, l.Stats().LowWater)

		require.NoError(t, l.Close())
		l, err = Open(testDir, cfg)
		require.NoError(t, err, "restart with a full disk")
		store(1)

		// Free space again.
		mem.SetCapacity(100 * cfg.SegmentBytes)
		awaitStats(t, l, "the log has recovered", func(s Stats) bool { return !s.LowWater && s.ReserveBytes == cfg.ReserveBytes && s.Spares > 0 })
		store(20)
		require.NoError(t, l.Close())
	})
}

// awaitStats waits until the log's statistics meet the condition that what describes.
func awaitStats(t *testing.T, l *Log, what string, ok func(Stats) bool) {
	t.Helper()
	require.Eventually(t, func() bool { return ok(l.Stats()) }, time.Minute, time.Millisecond, "waiting until %s", what)
}

// usedBytes returns the total size of the log's files.
func usedBytes(t *testing.T, mem *memfs.FS) (sum int64) {
	for _, b := range takeImage(t, mem) {
		sum += int64(len(b))
	}
	return sum
}

// The reserve is a file that the log deletes to make room on a full disk. An append that needs a new segment triggers
// that itself, even if the log cannot read the free space.
func TestWriterThatNeedsASegmentGetsTheReserve(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, size := range []int{7000, 60000} { // a usual segment, and one of its own
			mem := memfs.New()
			fsys := errfs.Wrap(mem, nil)
			cfg := testConfig(t, fsys)
			cfg.SpaceCheck = time.Millisecond
			cfg.ReserveBytes = 3 * cfg.SegmentBytes
			l, err := Open(testDir, cfg)
			require.NoError(t, err)
			awaitStats(t, l, "the reserve and a spare are ready", func(s Stats) bool { return s.ReserveBytes > 0 && s.Spares > 0 })

			fsys.Set(func(op errfs.Op) error {
				if op.Kind == errfs.Other && op.Path == testDir {
					return errors.New("cannot read the free space")
				}
				return nil
			})
			awaitStats(t, l, "the free space is unknown", func(s Stats) bool { return s.FreeBytes == -1 })

			// The disk is full. Every append must succeed, up to the one that takes the reserve.
			mem.SetCapacity(usedBytes(t, mem))
			for l.Stats().ReserveBytes > 0 {
				require.NoError(t, l.StoreLog(entry(l.Stats().Last+1, term1, size)))
			}
			require.NoError(t, l.Close())
		}
	})
}

// The log reports low space, which stops new events, when less than LowWaterBytes is free. NeedBeside raises that
// threshold for other files, such as snapshots, without making the log give up its reserve file.
func TestSpaceNeededByOtherFilesRaisesTheLowWaterMark(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		mem := memfs.New()
		cfg := testConfig(t, mem)
		cfg.SpaceCheck = time.Millisecond
		cfg.ReserveBytes = cfg.SegmentBytes
		cfg.LowWaterBytes = 2 * cfg.SegmentBytes
		l, err := Open(testDir, cfg)
		require.NoError(t, err)
		awaitStats(t, l, "the reserve and a spare are ready", func(s Stats) bool { return s.ReserveBytes > 0 && s.Spares == 1 })

		// There is room for five segments. That is enough for the log's two and two more, but not for four more.
		mem.SetCapacity(usedBytes(t, mem) + 5*cfg.SegmentBytes)
		l.NeedBeside(2 * cfg.SegmentBytes)
		awaitStats(t, l, "the low-water mark has risen", func(s Stats) bool { return s.LowWaterBytes == 4*cfg.SegmentBytes && s.FreeBytes == 5*cfg.SegmentBytes })
		require.False(t, l.Stats().LowWater)

		l.NeedBeside(4 * cfg.SegmentBytes)
		awaitStats(t, l, "space is low", func(s Stats) bool { return s.LowWater && s.ReserveBytes == cfg.ReserveBytes })

		l.NeedBeside(0)
		awaitStats(t, l, "space is no longer low", func(s Stats) bool { return !s.LowWater && s.LowWaterBytes == cfg.LowWaterBytes })
		require.NoError(t, l.Close())
	})
}

// logThatCannotCreateSegments returns a log that has used up its spare and is low on space. Its file system reports plenty of space,
// but rejects new segments while rejecting is set.
func logThatCannotCreateSegments(t *testing.T, cause error) (l *Log, rejecting *atomic.Bool) {
	rejecting = new(atomic.Bool)
	mem := memfs.New()
	mem.SetCapacity(1 << 30)
	fsys := errfs.Wrap(mem, func(op errfs.Op) error {
		if rejecting.Load() && op.Kind == errfs.Write && isSpare(op) {
			return cause
		}
		return nil
	})

	cfg := testConfig(t, fsys)
	cfg.SpaceCheck = time.Millisecond
	l, err := Open(testDir, cfg)
	require.NoError(t, err)
	awaitStats(t, l, "a spare is ready", func(s Stats) bool { return s.Spares > 0 && s.FreeBytes > 0 })
	require.False(t, l.Stats().LowWater)

	rejecting.Store(true)
	for l.Stats().Spares > 0 {
		require.NoError(t, l.StoreLog(entry(l.Stats().Last+1, term1, 7000)))
	}
	awaitStats(t, l, "space is low", func(s Stats) bool { return s.LowWater })
	return l, rejecting
}

// A quota can reject new files although the file system shows free space. The log reports low space as soon as it
// cannot prepare its next segment, and recovers when it can.
func TestHiddenQuotaStopsNewEventsInTime(t *testing.T) {
	// The helper fails unless the log reports that space is low.
	l, rejecting := logThatCannotCreateSegments(t, syscall.EDQUOT)

	rejecting.Store(false)
	awaitStats(t, l, "there is space again", func(s Stats) bool { return !s.LowWater && s.Spares > 0 })
	require.NoError(t, l.Close())
}

// If new files fail although bytes are free, LackOfSpace infers from the error what has run out. Otherwise it gives the
// free and the required bytes.
func TestALackOfSpaceNamesWhatIsLacking(t *testing.T) {
	for cause, want := range map[syscall.Errno]string{syscall.ENOSPC: "no inodes", syscall.EDQUOT: "disk quota", syscall.EMFILE: "open files"} {
		l, _ := logThatCannotCreateSegments(t, cause)
		require.ErrorContains(t, l.Stats().LackOfSpace(), want)
		require.NoError(t, l.Close())
	}

	require.NoError(t, Stats{FreeBytes: 1, LowWaterBytes: 2}.LackOfSpace())
	require.ErrorContains(t, Stats{LowWater: true, FreeBytes: 100, LowWaterBytes: 128}.LackOfSpace(), "100 bytes free, 128 required; add disk space")
}

// The log is low on space while it cannot create a file for its next segment (a spare). Compaction ends that, because a
// dropped segment's file is reused.
func TestDroppedSegmentEndsTheLackOfSpace(t *testing.T) {
	l, _ := logThatCannotCreateSegments(t, syscall.ENOSPC)
	for range 5 { // so that the segment before is wholly behind the floor
		require.NoError(t, l.StoreLog(entry(l.Stats().Last+1, term1, 10)))
	}

	last := l.Stats().Last
	l.SetFloor(last)
	require.NoError(t, l.DeleteRange(1, last-1))
	awaitStats(t, l, "a dropped segment is the spare", func(s Stats) bool { return s.Spares > 0 && !s.LowWater })
	require.NoError(t, l.Close())
}

// The reserve is a file that sets disk space aside. Each failed attempt to create it briefly exhausts the user's quota,
// so attempts are a minute apart, and the log reports low space meanwhile.
func TestAReserveThatAQuotaRejectsIsTriedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := memfs.New()
		mem.SetCapacity(1 << 30)
		var rejecting atomic.Bool
		var tries atomic.Int64
		rejecting.Store(true)
		fsys := errfs.Wrap(mem, func(op errfs.Op) error {
			if rejecting.Load() && op.Kind == errfs.Write && filepath.Base(op.Path) == reserveName+tmpSuffix {
				tries.Add(1)
				return syscall.EDQUOT
			}
			return nil
		})

		cfg := testConfig(t, fsys)
		cfg.SpaceCheck = time.Second
		cfg.ReserveBytes = cfg.SegmentBytes
		l, err := Open(testDir, cfg)
		require.NoError(t, err)

		time.Sleep(quotaRetryInterval - time.Second)
		require.EqualValues(t, 1, tries.Load())
		require.True(t, l.Stats().LowWater)

		rejecting.Store(false)
		time.Sleep(3 * time.Second)
		require.False(t, l.Stats().LowWater)
		require.NoError(t, l.Close())
	})
}

// The files of compacted segments are normally kept for reuse, as spares. When space is low, the log keeps only one.
func TestOnAFullDiskDroppedSegmentsAreNotKept(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := testConfig(t, memfs.New())
		cfg.SpaceCheck = time.Hour
		l, err := Open(testDir, cfg)
		require.NoError(t, err)
		for l.Stats().Segments < 8 {
			require.NoError(t, l.StoreLog(entry(l.Stats().Last+1, term1, 7000)))
		}
		require.Eventually(t, func() bool { return l.Stats().Spares == 1 }, time.Minute, time.Millisecond)

		// Act as if a check had found the disk nearly full. The next real one is an hour away.
		l.space.low.Store(true)

		last := l.Stats().Last
		l.SetFloor(last)
		require.NoError(t, l.DeleteRange(1, last-1))
		require.NoError(t, l.tidy())

		require.Equal(t, 1, l.Stats().Spares)
		require.NoError(t, l.Close())
	})
}
