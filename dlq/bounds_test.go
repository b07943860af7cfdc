package dlq

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

type clock struct{ now time.Time }

func (c *clock) Now() time.Time { return c.now }

// Records are appended to the active file. Once that is SealAge old, it is sealed: renamed, and never appended to
// again.
func TestFilesAreSealedByAge(t *testing.T) {
	fsys := memfs.New()
	c := &clock{startTime}
	v := open(t, fsys, func(cfg *Config) {
		cfg.Now = c.Now
		cfg.SealAge = time.Minute
	})
	require.NoError(t, v.Append(t.Context(), records(1, 1)))

	c.now = c.now.Add(59 * time.Second)
	require.NoError(t, v.Maintain())
	require.Equal(t, []string{activeName}, fileNames(t, fsys))

	c.now = c.now.Add(time.Second)
	require.NoError(t, v.Maintain())
	require.Equal(t, []string{sealedName(1)}, fileNames(t, fsys))

	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.Len(t, latestRecords(t, v), 2)
}

// A trickle of records leaves many tiny files, because the active file is rotated (sealed) by age. The volume merges
// them, so that it does not reach MaxFiles while nearly empty.
func TestFilesSealedByAgeAreMergedBeforeTheyUseUpMaxFiles(t *testing.T) {
	fsys := memfs.New()
	c := &clock{startTime}
	v := open(t, fsys, func(cfg *Config) {
		cfg.Now = c.Now
		cfg.SealAge = time.Minute
		cfg.MaxFiles = 4
	})

	for n := 1; n <= 40; n++ {
		require.NoError(t, v.Append(t.Context(), records(n, n)))
		c.now = c.now.Add(time.Minute)
		if n%2 == 0 {
			require.NoError(t, v.Maintain())
		}
	}

	require.Len(t, latestRecords(t, v), 40)
	require.LessOrEqual(t, len(fileNames(t, fsys)), 4)
	require.Equal(t, 40, statsOf(t, v).Dead)

	require.NoError(t, v.Update(t.Context(), resolved(3)))
	require.Len(t, latestRecords(t, v), 39)
}

// A full volume accepts the very next append after an operator removes a file or replays records. It keeps records that
// are older than MaxAge, and its byte count always agrees with du.
func TestVolumeNoticesRemovedFilesAndKeepsOldRecords(t *testing.T) {
	path := filepath.Join(t.TempDir(), "dlq")
	c := &clock{startTime}
	config := Config{
		NodeID:       "n1",
		FS:           vfs.OS,
		MaxBytes:     64 << 10,
		SegmentBytes: 8 << 10,
		Now:          c.Now,
		MaxAge:       time.Minute,
	}

	du := func() (n int64) {
		files, err := filepath.Glob(filepath.Join(path, "*.jsonl"))
		require.NoError(t, err)
		for _, f := range files {
			info, err := os.Stat(f)
			require.NoError(t, err)
			n += info.Size()
		}
		return n
	}

	v, err := Open(path, config)
	require.NoError(t, err)

	// checkedStats returns the statistics, after comparing them with the files.
	checkedStats := func() Stats {
		st, err := v.Stats()
		require.NoError(t, err)
		require.Equal(t, du(), st.Bytes)
		require.Len(t, latestRecords(t, v), st.Dead)
		return st
	}

	// fill appends records until the volume rejects one, and leaves its number in n.
	n := 0
	fill := func() {
		for {
			n++
			if err := v.Append(t.Context(), records(n, n)); err != nil {
				require.ErrorIs(t, err, ErrFull)
				return
			}
		}
	}

	// An operator removes the oldest file.
	fill()
	require.True(t, checkedStats().Full)
	require.NoError(t, os.Remove(filepath.Join(path, sealedName(1))))
	require.NoError(t, v.Append(t.Context(), records(n, n)))
	checkedStats()

	// Two records are replayed, which makes room for the rejected one.
	fill()
	full := checkedStats().Dead
	require.NoError(t, v.Update(t.Context(), resolved(n-1, n-2)))
	require.NoError(t, v.Append(t.Context(), records(n, n)))
	require.Equal(t, full-1, checkedStats().Dead)

	// The records outlive MaxAge.
	c.now = c.now.Add(time.Hour)
	require.NoError(t, v.Maintain())
	require.Equal(t, full-1, checkedStats().Dead)
	require.NoError(t, v.Close())

	// An operator removes the active file of a new volume.
	path = filepath.Join(t.TempDir(), "dlq")
	v, err = Open(path, config)
	require.NoError(t, err)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	require.NoError(t, os.Remove(filepath.Join(path, activeName)))
	require.NoError(t, v.Append(t.Context(), records(2, 2)), "a removed active file is recreated")
	checkedStats()

	require.NoError(t, v.Close())
	v, err = Open(path, config)
	require.NoError(t, err)
	require.Equal(t, []string{"2"}, ids(storedRecords(t, v)), "records acknowledged after that are durable")
	require.NoError(t, v.Close())
}

// When an id is stored twice, its latest record counts. If an operator deletes the file with that record, the earlier
// one takes its place.
func TestARemovedFileMakesTheEarlierRecordOfAnIDCountAgain(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(2))
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), records(1, 3)))

	// The second file has the later copies of records 1 and 2, and the only one of record 3.
	require.NoError(t, fsys.Remove(dir+"/"+sealedName(2)))
	require.Equal(t, 2, statsOf(t, v).Dead)

	_, ok, err := v.Get(record(1).ID)
	require.NoError(t, err)
	require.True(t, ok)
	_, ok, err = v.Get(record(3).ID)
	require.NoError(t, err)
	require.False(t, ok)
}

func TestTruncatedActiveFileIsRepairedBeforeTheNextAppend(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 3)))

	// Another program cuts off the end of record 3.
	text := readFile(t, fsys, activeName)
	writeFile(t, fsys, activeName, text[:len(text)-10])

	require.NoError(t, v.Append(t.Context(), records(4, 4)))
	require.Equal(t, []string{"1", "2", "4"}, ids(storedRecords(t, v)))
	require.Equal(t, 3, statsOf(t, v).Dead)
	require.Contains(t, fmt.Sprint(fileNames(t, fsys)), quarantineName)
}

func TestFailingVolumeIsDistinguishedFromAFullOne(t *testing.T) {
	fsys := errfs.Wrap(memfs.New(), nil)
	v := open(t, fsys, func(c *Config) { c.MaxBytes = 5000 }) // too small for six records
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.ErrorIs(t, v.Append(t.Context(), records(3, 6)), ErrFull)
	require.NoError(t, v.Failing(), "a full volume is no reason to move the emitters to another node")

	readOnly := errors.New("read-only file system")
	fsys.Set(func(op errfs.Op) error {
		if op.Kind.Mutates() {
			return readOnly
		}
		return nil
	})
	require.ErrorIs(t, v.Append(t.Context(), records(3, 3)), readOnly)
	require.ErrorIs(t, v.Failing(), readOnly)
	require.ErrorIs(t, v.Probe(), readOnly)

	// The volume counts as failing until a write has succeeded.
	fsys.Set(nil)
	require.ErrorIs(t, v.Failing(), readOnly)
	require.NoError(t, v.Probe())
	require.NoError(t, v.Failing())
	require.Equal(t, []string{activeName}, fileNames(t, fsys), "the probe leaves no file behind")
	require.NoError(t, v.Append(t.Context(), records(3, 3)))
}

// Merging two files preserves the bookkeeping: the bytes charged to each channel, and which records are poison (events
// that cannot be sent) rather than ordinary dead letters.
func TestAMergeKeepsTheStateOfEachRecordAndTheQuotaOfItsChannel(t *testing.T) {
	v := open(t, memfs.New())
	poison := record(1)
	poison.State = Poison
	for _, r := range []Record{poison, record(2)} {
		require.NoError(t, v.Append(t.Context(), []Record{r}))
		require.NoError(t, v.locked(v.sealActive))
	}

	require.NoError(t, v.locked(v.compact))
	require.Len(t, v.sealed, 1)
	require.Equal(t, v.bytes(), v.bytesOf("orders"))
	require.Equal(t, poison.At, v.sealed[0].oldestPoisoned)

	// The index still knows which record is the poison one, so resolving it lowers the right count.
	require.NoError(t, v.Update(t.Context(), []Change{{ID: poison.ID, Resolved: true}}))
	require.Equal(t, 1, v.index.count(Dead))
	require.Zero(t, v.index.count(Poison))
}
