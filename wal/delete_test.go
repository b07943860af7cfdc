package wal

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

// The log has the entries 11 to 20, and the application still needs those from 13 on (the floor). Deleting a prefix
// only permits later compaction. Deleting a suffix takes effect at once, but must not reach below the floor.
func TestDeleteRangeHandlesEachRangeThatRaftUses(t *testing.T) {
	rows := map[string]struct {
		min, max    uint64
		first, last uint64
		err         error
	}{
		"nothing: (0,0)":                 {min: 0, max: 0, first: 11, last: 20},
		"nothing: below first":           {min: 1, max: 10, first: 11, last: 20},
		"nothing: past last":             {min: 21, max: 30, first: 11, last: 20},
		"nothing: inverted":              {min: 15, max: 14, first: 11, last: 20},
		"prefix of what is needed still": {min: 11, max: 15, first: 11, last: 20},
		"prefix from far below":          {min: 0, max: 15, first: 11, last: 20},
		"prefix from 0 to the end":       {min: 0, max: 20, first: 11, last: 20},
		"prefix from 0 past the end":     {min: 0, max: 99, first: 11, last: 20},
		"suffix":                         {min: 15, max: 20, first: 11, last: 14},
		"suffix past last":               {min: 15, max: 99, first: 11, last: 14},
		"last entry":                     {min: 20, max: 20, first: 11, last: 19},
		"suffix at the floor":            {min: 13, max: 20, first: 11, last: 12},
		"suffix below the floor":         {min: 12, max: 20, first: 11, last: 20, err: ErrBelowFloor},
		"whole log below the floor":      {min: 11, max: 20, first: 11, last: 20, err: ErrBelowFloor},
	}

	for name, row := range rows {
		t.Run(name, func(t *testing.T) {
			fsys := memfs.New()
			l := mustOpen(t, fsys)
			require.NoError(t, l.Reset(10, 2))
			require.NoError(t, l.StoreLogs(entries(11, 20, term3, 10)))
			l.SetFloor(13)

			require.ErrorIs(t, l.DeleteRange(row.min, row.max), row.err)
			requireRange(t, l, row.first, row.last)

			// The deletion is durable when the call returns.
			l2 := mustOpen(t, afterPowerCut(fsys))
			requireRange(t, l2, row.first, row.last)

			next := []*raft.Log{entry(row.last+1, 5, 3)}
			require.NoError(t, l2.StoreLogs(next))
			requireEntry(t, l2, next[0])
		})
	}

	l := mustOpen(t, memfs.New())
	require.NoError(t, l.StoreLogs(entries(1, 20, term1, 10)))
	require.Error(t, l.DeleteRange(5, 10), "a range in the middle would leave a gap")
}

// The base is the index and term just before the first entry. Raft reads it at its next start, to compare it with the leader's log.
func TestWholeLogDeleteKeepsTheBase(t *testing.T) {
	fsys := memfs.New()
	l := mustOpen(t, fsys)
	require.NoError(t, l.StoreLogs(entries(1, 9, term1, 3000)))

	// A log that never had a snapshot starts again at index 1.
	require.NoError(t, l.DeleteRange(1, 9))
	requireRange(t, l, 0, 0)
	require.ErrorIs(t, l.StoreLogs(entries(10, 11, term1, 1)), ErrNotContiguous)
	require.NoError(t, l.StoreLogs(entries(1, 2, term2, 1)))

	// After a snapshot at index 5000, it starts again at 5001.
	require.NoError(t, l.Reset(5000, 7))
	require.NoError(t, l.StoreLogs(entries(5001, 5004, 8, 100)))
	require.NoError(t, l.DeleteRange(5001, 5004))

	for _, l := range []*Log{l, mustOpen(t, afterPowerCut(fsys))} {
		requireRange(t, l, 5001, 5000)
		var e raft.Log
		require.EqualValues(t, 7, l.Stats().BaseTerm)
		require.ErrorIs(t, l.GetLog(5000, &e), raft.ErrLogNotFound, "the base is not an entry")
		require.ErrorIs(t, l.GetLog(5001, &e), raft.ErrLogNotFound)
		require.ErrorIs(t, l.GetLog(4999, &e), raft.ErrLogNotFound)

		require.NoError(t, l.DeleteRange(5001, 5000), "removeOldLogs asks for this range on an empty log")
		require.ErrorIs(t, l.StoreLogs(entries(5002, 5002, 9, 1)), ErrNotContiguous)
	}
}

// Reset empties the log when a snapshot is installed. The snapshot's index and term become the log's base, and appends
// continue right after it.
func TestResetThenStoreAtAFarIndex(t *testing.T) {
	fsys := memfs.New()
	l := mustOpen(t, fsys)
	require.Error(t, l.Reset(0, 0), "a base must be at least 2")
	require.Error(t, l.Reset(1, 1), "a base must be at least 2")
	require.NoError(t, l.StoreLogs(entries(1, 9, term1, 9000)))

	const far, farTerm uint64 = 1 << 40, 12
	require.NoError(t, l.Reset(far, farTerm))
	require.NoError(t, l.Reset(far, farTerm), "a crash during a snapshot install repeats the reset")
	require.NoError(t, l.StoreLogs(entries(far+1, far+9, farTerm, 9000)))

	for _, l := range []*Log{l, mustOpen(t, afterPowerCut(fsys))} {
		requireRange(t, l, far+1, far+9)
		base, term := l.Base()
		require.Equal(t, far, base)
		require.Equal(t, farTerm, term)
		requireEntry(t, l, entry(far+5, farTerm, 9000))
	}

	require.NoError(t, l.Reset(500, 13), "a reset may also lower the index")
	requireRange(t, l, 501, 500)
}

// A segment is dropped only when both Raft (DeleteRange) and the application (SetFloor) have released it. The floor is
// the oldest index that the application needs, and the entry before it stays too.
func TestFloorHoldsSegments(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fsys := memfs.New()
		l := mustOpen(t, fsys)
		for i := uint64(1); i <= 20; i++ {
			require.NoError(t, l.StoreLog(entry(i, term1, 14000))) // one or two to a segment
		}

		first := func() uint64 {
			f, err := l.FirstIndex()
			require.NoError(t, err)
			return f
		}

		require.NoError(t, l.DeleteRange(1, 15))
		require.Equal(t, uint64(1), first(), "no floor yet")

		// Entry 7 must stay, and so must whatever shares its segment.
		l.SetFloor(8)
		held := first()
		require.LessOrEqual(t, held, uint64(7))
		require.Greater(t, held, uint64(4))
		requireEntry(t, l, entry(7, term1, 14000))
		base, term := l.Base()
		require.Equal(t, held-1, base)
		require.EqualValues(t, 1, term)

		l.SetFloor(3)
		require.Equal(t, held, first(), "the floor never goes down")

		l.SetFloor(21)
		require.LessOrEqual(t, first(), uint64(16), "Raft allowed 15")
		requireEntry(t, l, entry(16, term1, 14000))

		// The dropped files leave the disk, and a power cut takes nothing more.
		require.Eventually(t, func() bool { return len(segmentFiles(t, fsys)) == l.Stats().Segments }, time.Second, time.Millisecond)
		want := first()
		l2 := mustOpen(t, afterPowerCut(fsys))
		got, err := l2.FirstIndex()
		require.NoError(t, err)
		require.LessOrEqual(t, got, want)
	})
}

// segmentFiles lists the segment files on disk.
func segmentFiles(t *testing.T, fsys vfs.FS) (names []string) {
	t.Helper()
	dir, err := fsys.ReadDir(testDir)
	require.NoError(t, err)
	for _, e := range dir {
		if _, ok := parseName(e.Name(), segmentPrefix); ok {
			names = append(names, e.Name())
		}
	}
	return names
}

// The base is the index just before the log's first entry. It serves as the index of a Raft snapshot, which here is at
// least 2, so compaction never removes entry 1 alone.
func TestBaseIsNeverOne(t *testing.T) {
	l := mustOpen(t, memfs.New())
	require.NoError(t, l.StoreLog(entry(1, term1, wholeSegment)))
	require.NoError(t, l.StoreLog(entry(2, term1, wholeSegment)))
	require.NoError(t, l.StoreLog(entry(3, term1, wholeSegment)))
	require.NoError(t, l.StoreLog(entry(4, term1, wholeSegment)))

	// Dropping only the first segment would make entry 1 the base, so the log keeps it.
	l.SetFloor(3)
	require.NoError(t, l.DeleteRange(1, 1))
	requireRange(t, l, 1, 4)

	// The first two segments can go together.
	require.NoError(t, l.DeleteRange(1, 3))
	l.SetFloor(4)
	requireRange(t, l, 3, 4)
}

// Truncated entries stay in their file, and only the next segment's header says that they are gone. They must not
// reappear after a restart, even if that segment is lost.
func TestTruncatedEntriesNeverComeBack(t *testing.T) {
	fsys := memfs.New()
	l, err := Open(testDir, testConfig(t, fsys))
	require.NoError(t, err)
	require.NoError(t, l.StoreLogs(entries(1, 6, term1, 3000)))
	require.NoError(t, l.DeleteRange(4, 6))
	require.NoError(t, l.StoreLogs(entries(4, 4, term2, 10)))
	require.NoError(t, l.Close())

	l = mustOpen(t, fsys)
	requireRange(t, l, 1, 4)
	requireEntry(t, l, entry(4, term2, 10))

	// The newest segment records the truncation. Without it the old entries would look valid, so the start must fail.
	img := takeImage(t, fsys)
	delete(img, filepath.Base(l.tail().path))

	_, err = Open(testDir, testConfig(t, img.toDisk(t)))
	var damage *DamageError
	require.ErrorAs(t, err, &damage)
	require.Equal(t, DamageMissing, damage.Kind)
}

// Compaction stops at the lower of two limits: the index that Raft has allowed it to delete, and the entry before the
// floor (the oldest that the application needs). Each entry has a segment of its own, so the log can begin exactly at a
// limit.
func TestTheLogKeepsExactlyWhatRaftAndTheFloorStillNeed(t *testing.T) {
	for _, c := range []struct{ allowed, floor, first uint64 }{
		{allowed: 4, floor: 8, first: 5}, // Raft still needs entry 5.
		{allowed: 7, floor: 5, first: 4}, // The entry before the floor stays.
	} {
		l := mustOpen(t, memfs.New())
		for i := uint64(1); i <= 8; i++ {
			require.NoError(t, l.StoreLog(entry(i, i, wholeSegment)))
		}

		require.NoError(t, l.DeleteRange(1, c.allowed))
		require.NoError(t, l.DeleteRange(1, 2), "a late, smaller permission takes nothing back")
		l.SetFloor(c.floor)

		requireRange(t, l, c.first, 8)
		_, term := l.Base()
		require.Equal(t, c.first-1, term, "each entry's term equals its index")

		// An attempt to lower the floor has no effect.
		l.SetFloor(1)
		require.ErrorIs(t, l.DeleteRange(c.floor-1, 8), ErrBelowFloor)
	}
}

// DeleteRange of a prefix is Raft's permission to compact it later. That permission must not carry over to new entries
// that get the same indexes after a Reset.
func TestAfterAResetTheLogNeedsRaftsPermissionAgain(t *testing.T) {
	l := mustOpen(t, memfs.New())
	require.NoError(t, l.StoreLogs(entries(1, 9, term1, 10)))
	require.NoError(t, l.DeleteRange(1, 8))

	require.NoError(t, l.Reset(3, 2))
	for _, e := range entries(4, 7, term2, wholeSegment) {
		require.NoError(t, l.StoreLog(e))
	}

	// The floor has passed the new entries, but the permission to delete up to 8 applied to the old ones.
	l.SetFloor(8)
	requireRange(t, l, 4, 7)
}

func TestABatchWithAGapOrADuplicateIsRejectedWhole(t *testing.T) {
	l := mustOpen(t, memfs.New())
	require.NoError(t, l.StoreLog(entry(1, term1, 1)))

	// Only the indexes 2 and 3 would be right.
	for _, write := range []func([]*raft.Log) error{l.StoreLogs, l.AppendLogs} {
		for _, indexes := range [][2]uint64{{1, 2}, {3, 4}, {2, 2}, {2, 4}} {
			require.ErrorIs(t, write([]*raft.Log{entry(indexes[0], term1, 1), entry(indexes[1], term1, 1)}), ErrNotContiguous)
		}
	}

	requireRange(t, l, 1, 1)
}

// A compaction can arrive after a cut has emptied the log. Its permission must not cover the entries that come afterwards.
func TestAPrefixReleasesNoEntryThatIsAppendedLater(t *testing.T) {
	l := mustOpen(t, memfs.New())

	require.NoError(t, l.DeleteRange(0, 20))

	require.Zero(t, l.Stats().Allowed)
}
