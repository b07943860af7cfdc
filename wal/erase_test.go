package wal

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
)

// filesWith returns the files of a directory that contain the text.
func filesWith(t *testing.T, dir, text string) (names []string) {
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, f := range files {
		if data, _ := os.ReadFile(filepath.Join(dir, f.Name())); bytes.Contains(data, []byte(text)) {
			names = append(names, f.Name())
		}
	}
	return names
}

// The files of dropped segments are kept as spares and reused, so they still hold deleted payloads. Those bytes must be
// gone from every file within Config.EraseEvery, even across a restart.
func TestLeftoversLeaveSparesAndRecycledSegments(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			cfg := testConfig(t, vfs.OS)
			cfg.EraseEvery = time.Minute
			cfg.Spares = 4
			l, err := Open(dir, cfg)
			require.NoError(t, err)

			last := uint64(0)
			add := func(text string) {
				last++
				require.NoError(t, l.StoreLog(&raft.Log{Index: last, Term: 1, Data: []byte(text)}))
				synctest.Wait()
			}
			endSegment := func() uint64 {
				end, err := l.EndSegment(last)
				require.NoError(t, err)
				add("needed")
				return end
			}

			// Write the secret to several segments and drop them, so that their files become spares.
			for l.Stats().Segments < 4 {
				add("a secret")
			}
			end := endSegment()
			l.ReleaseBelow(end)
			l.SetFloor(end + 1)
			synctest.Wait()

			// The first new segment takes the spare of zeros, and the next two take recycled files.
			endSegment()
			endSegment()
			endSegment()
			require.Equal(t, end, l.Stats().First)
			require.GreaterOrEqual(t, len(filesWith(t, dir, "a secret")), 3, "a sealed segment, the newest one, and a spare")

			reopen := func() {
				require.NoError(t, l.Close())
				l, err = Open(dir, cfg)
				require.NoError(t, err)
			}
			if restart {
				reopen()
			}

			time.Sleep(cfg.EraseEvery + time.Second)
			require.Empty(t, filesWith(t, dir, "a secret"))

			// The erasure has not touched the live entries in those files.
			add("needed")
			reopen()
			for index := end; index <= last; index++ {
				var e raft.Log
				require.NoError(t, l.GetLog(index, &e))
				require.Equal(t, "needed", string(e.Data))
			}
			require.NoError(t, l.Close())
		})
	}
}

// A segment covers at most Config.SegmentSpan of time, so that old entries of a quiet log can be deleted. One append is
// split across segments if necessary.
func TestASegmentEndsAfterItsSpanAlsoWithinOneAppend(t *testing.T) {
	cfg := testConfig(t, vfs.OS)
	cfg.SegmentSpan = 3 * time.Hour
	cfg.TimeOf = func(e *raft.Log) time.Time { return time.Unix(int64(e.Index)*3600, 0) }

	// The entries are an hour apart, so segments begin at 1, 4 and 7, regardless of batches and restarts.
	dir := t.TempDir()
	for _, batch := range [][]*raft.Log{entries(1, 5, term1, 10), entries(6, 8, term1, 10)} {
		l, err := Open(dir, cfg)
		require.NoError(t, err)
		require.NoError(t, l.StoreLogs(batch))
		require.NoError(t, l.Close())
	}

	l, err := Open(dir, cfg)
	require.NoError(t, err)
	defer l.Close()

	// EndSegment returns the index after the segment that holds the entry.
	for index, want := range map[uint64]uint64{1: 4, 3: 4, 4: 7, 6: 7} {
		end, err := l.EndSegment(index)
		require.NoError(t, err)
		require.Equal(t, want, end, "entry %d", index)
	}
}

func TestSegmentsEndByTimeUpToThreeQuartersOfTheLogButNeverFarBeyond(t *testing.T) {
	for limit, want := range map[float64]int{4: 3, 4.5: 3, 5: 4, 6: 4, 11: 8, 16: 12, 17: 13} {
		cfg := testConfig(t, vfs.OS)
		cfg.MaxBytes = int64(limit * float64(cfg.SegmentBytes))
		cfg.SegmentSpan = time.Hour
		cfg.TimeOf = func(e *raft.Log) time.Time { return time.Unix(int64(e.Index)*3600, 0) }
		l, err := Open(t.TempDir(), cfg)
		require.NoError(t, err)

		// Each entry is late enough for a segment of its own.
		require.NoError(t, l.StoreLogs(entries(1, 20, term1, 10)))
		require.Equal(t, want, l.Stats().Segments, "in a log of %v segments", limit)
		require.NoError(t, l.Close())
	}
}
