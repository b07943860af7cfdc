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

func TestFilesAreSealedByAge(t *testing.T) {
	fsys, c := memfs.New(), &clock{at}
	v := open(t, fsys, func(cfg *Config) { cfg.Now, cfg.SealAge = c.Now, time.Minute })
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	c.now = c.now.Add(59 * time.Second)
	require.NoError(t, v.Maintain())
	require.Equal(t, []string{activeName}, names(t, fsys))
	c.now = c.now.Add(time.Second)
	require.NoError(t, v.Maintain())
	require.Equal(t, []string{sealedName(1)}, names(t, fsys))
	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.Len(t, latest(t, v), 2)
}

func TestFilesSealedByAgeAreMergedBeforeTheyUseUpMaxFiles(t *testing.T) {
	fsys, c := memfs.New(), &clock{at}
	v := open(t, fsys, func(cfg *Config) { cfg.Now, cfg.SealAge, cfg.MaxFiles = c.Now, time.Minute, 4 })
	for n := 1; n <= 40; n++ {
		require.NoError(t, v.Append(t.Context(), records(n, n)))
		c.now = c.now.Add(time.Minute)
		if n%2 == 0 {
			require.NoError(t, v.Maintain())
		}
	}
	require.Len(t, latest(t, v), 40)
	require.LessOrEqual(t, len(names(t, fsys)), 4)
	st, err := v.Stats()
	require.NoError(t, err)
	require.Equal(t, 40, st.Dead)
	require.NoError(t, v.Update(t.Context(), []Change{{ID: record(3).ID, Resolved: true}}))
	require.Len(t, latest(t, v), 39)
}

// A full volume accepts records again within one append after an operator removes a file or replays records. An
// idle volume drops records that are too old. A restart changes none of this, and the byte gauge agrees with du.
func TestVolumeNoticesRemovedFilesAndKeepsOldRecords(t *testing.T) {
	path := filepath.Join(t.TempDir(), "dlq")
	c := &clock{at}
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
	same := func() Stats {
		st, err := v.Stats()
		require.NoError(t, err)
		require.Equal(t, du(), st.Bytes)
		require.Len(t, latest(t, v), st.Dead)
		return st
	}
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
	fill()
	require.True(t, same().Full)
	require.NoError(t, os.Remove(filepath.Join(path, sealedName(1)))) // (i) an operator removes the oldest file
	require.NoError(t, v.Append(t.Context(), records(n, n)))
	same()
	fill()
	full := same().Dead
	require.NoError(t, v.Update(t.Context(), []Change{{ID: record(n - 1).ID, Resolved: true}, {ID: record(n - 2).ID, Resolved: true}})) // (ii)
	require.NoError(t, v.Append(t.Context(), records(n, n)))
	require.Equal(t, full-1, same().Dead)
	c.now = c.now.Add(time.Hour) // (iii) max_age deletes nothing
	require.NoError(t, v.Maintain())
	require.Equal(t, full-1, same().Dead)
	require.NoError(t, v.Close())

	path = filepath.Join(t.TempDir(), "dlq")
	v, err = Open(path, config) // (iv) an operator removes the active file
	require.NoError(t, err)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	require.NoError(t, os.Remove(filepath.Join(path, activeName)))
	require.NoError(t, v.Append(t.Context(), records(2, 2)), "a removed active file is recreated")
	same()
	require.NoError(t, v.Close())
	v, err = Open(path, config)
	require.NoError(t, err)
	require.Equal(t, []string{"2"}, ids(all(t, v)), "records acknowledged after that are durable")
	require.NoError(t, v.Close())
}

func TestARemovedFileMakesTheEarlierRecordOfAnIDCountAgain(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, func(c *Config) { c.SegmentBytes = 2000 })
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), records(1, 3)))
	require.NoError(t, fsys.Remove(dir+"/"+sealedName(2)))
	st, err := v.Stats()
	require.NoError(t, err)
	require.Equal(t, 2, st.Dead)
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
	text := read(t, fsys, activeName)
	put(t, fsys, activeName, text[:len(text)-10])
	require.NoError(t, v.Append(t.Context(), records(4, 4)))
	require.Equal(t, []string{"1", "2", "4"}, ids(all(t, v)))
	st, err := v.Stats()
	require.NoError(t, err)
	require.Equal(t, 3, st.Dead)
	require.Contains(t, fmt.Sprint(names(t, fsys)), quarantineName)
}

func TestFailingVolumeIsDistinguishedFromAFullOne(t *testing.T) {
	fsys := errfs.Wrap(memfs.New(), nil)
	v := open(t, fsys, func(c *Config) { c.MaxBytes = 5000 })
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.ErrorIs(t, v.Append(t.Context(), records(3, 6)), ErrFull)
	require.NoError(t, v.Failing(), "a full one holds the emitter and does not move it")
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
	fsys.Set(nil)
	require.ErrorIs(t, v.Failing(), readOnly)
	require.NoError(t, v.Probe())
	require.NoError(t, v.Failing(), "fixed")
	require.Equal(t, []string{activeName}, names(t, fsys))
	require.NoError(t, v.Append(t.Context(), records(3, 3)))
}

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
	require.NoError(t, v.Update(t.Context(), []Change{{ID: poison.ID, Resolved: true}}))
	require.Equal(t, []int{1, 0}, []int{v.index.dead, v.index.poison})
}
