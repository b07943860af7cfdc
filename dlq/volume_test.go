package dlq

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/internal/formats"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

func TestAppendedRecordsComeBackInOrder(t *testing.T) {
	v := open(t, memfs.New())
	require.NoError(t, v.Append(t.Context(), records(1, 3)))
	require.NoError(t, v.Append(t.Context(), nil))
	require.NoError(t, v.Append(t.Context(), records(4, 5)))
	require.Empty(t, cmp.Diff(records(1, 5), storedRecords(t, v)))
}

// After a restart, the file that was being appended to is sealed (renamed and closed to appends), so that a torn last
// line cannot merge with a new record.
func TestNonEmptyActiveFileIsSealedAtStart(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys)
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Close())

	v = open(t, fsys)
	require.Equal(t, []string{sealedName(1)}, fileNames(t, fsys))

	require.NoError(t, v.Append(t.Context(), records(3, 3)))
	require.Equal(t, []string{activeName, sealedName(1)}, fileNames(t, fsys))
	require.Empty(t, cmp.Diff(records(1, 3), storedRecords(t, v)))
}

// The file that takes appends is sealed (closed and numbered) when it reaches its size limit, which is two records
// here.
func TestFilesAreSealedBySize(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(2))
	for n := 1; n <= 6; n++ {
		require.NoError(t, v.Append(t.Context(), records(n, n)))
	}

	require.Equal(t, []string{sealedName(1), sealedName(2), sealedName(3)}, fileNames(t, fsys))
	require.Empty(t, cmp.Diff(records(1, 6), storedRecords(t, v)))

	st, err := v.Stats()
	require.NoError(t, err)
	require.Equal(t, 6, st.Dead)
	require.Equal(t, 3, st.SealedFiles)
	require.Equal(t, record(1).At, st.OldestDead)
}

func TestVolumeHasOneOwnerProcess(t *testing.T) {
	path := t.TempDir()
	v, err := Open(path, Config{NodeID: "n1"})
	require.NoError(t, err)

	_, err = Open(path, Config{NodeID: "n1"})
	require.ErrorIs(t, err, vfs.ErrLocked)
	require.NoError(t, v.Close())

	// A leftover lock file doesn't keep the volume locked, even if it names a living process.
	require.NoError(t, os.WriteFile(filepath.Join(path, lockName), []byte("1\n"), 0o600))
	v, err = Open(path, Config{NodeID: "n1"})
	require.NoError(t, err)
	require.NoError(t, v.Close())
}

func TestVolumeOfAnotherNodeIsRejected(t *testing.T) {
	fsys := memfs.New()
	require.NoError(t, open(t, fsys).Close())

	_, err := Open(dir, Config{NodeID: "n2", FS: fsys})
	require.ErrorIs(t, err, ErrForeign)

	// The rejection has left no lock behind.
	open(t, fsys)
}

// Open keeps every valid record, and moves invalid lines unchanged to the quarantine file, once.
func TestStartRepairsADamagedVolume(t *testing.T) {
	fsys := memfs.New()

	// Five lines are invalid: three among good records, one that is a whole file, and a torn one at the end.
	wrongChecksum := strings.Replace(lineOf(t, record(9)), "orders", "0rders", 1)
	bad := []string{"not JSON\n", "{\"v\":1}\n", wrongChecksum}
	torn := lineOf(t, record(4))[:200]
	writeFile(t, fsys, sealedName(3), lineOf(t, record(1))+bad[0]+lineOf(t, record(2))+bad[1]+bad[2])
	writeFile(t, fsys, sealedName(4), "x")
	writeFile(t, fsys, activeName, lineOf(t, record(3))+torn)

	// An interrupted rewrite must be removed, while files that only resemble the volume's own must stay.
	writeFile(t, fsys, sealedName(3)+tmpSuffix, lineOf(t, record(1)))
	unknown := "what is this\n"
	for _, name := range []string{"notes.txt", "sealed-3.jsonl", "other.jsonl", "x.jsonl.tmp"} {
		writeFile(t, fsys, name, unknown)
	}

	reg := prometheus.NewRegistry()
	v := open(t, fsys, func(c *Config) { c.Registerer = reg })

	require.Empty(t, cmp.Diff(records(1, 3), storedRecords(t, v)))
	require.Equal(t, []string{
		"notes.txt", "other.jsonl", quarantineName, sealedName(3), sealedName(5), "sealed-3.jsonl", "x.jsonl.tmp",
	}, fileNames(t, fsys))
	require.Equal(t, strings.Join(bad, "")+"x\n"+torn+"\n", readFile(t, fsys, quarantineName), "byte for byte")
	require.Equal(t, unknown, readFile(t, fsys, "other.jsonl"))
	require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
		# HELP penstock_dlq_quarantined_total Invalid lines moved to the quarantine file.
		# TYPE penstock_dlq_quarantined_total counter
		penstock_dlq_quarantined_total 5
	`), "penstock_dlq_quarantined_total"))

	require.NoError(t, v.Append(t.Context(), records(4, 4)))
	require.NoError(t, v.Close())
	v = open(t, fsys)
	require.Empty(t, cmp.Diff(records(1, 4), storedRecords(t, v)), "the torn line did not merge with the next record")
	require.Equal(t, strings.Join(bad, "")+"x\n"+torn+"\n", readFile(t, fsys, quarantineName), "nothing is quarantined again")
}

func TestQuarantineAndRecordsAreForTheOwnerOnly(t *testing.T) {
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, activeName), []byte("junk"), 0o644))
	v, err := Open(path, Config{NodeID: "n1"})
	require.NoError(t, err)
	require.NoError(t, v.Append(t.Context(), records(1, 1)))

	for _, name := range []string{quarantineName, activeName} {
		info, err := os.Stat(filepath.Join(path, name))
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm(), name)
	}
	require.NoError(t, v.Close())
}

// A record in a later release's format is not damage, so Open fails and leaves the file untouched.
func TestNewerRecordsAreNeitherReadNorQuarantined(t *testing.T) {
	fsys := memfs.New()
	writeFile(t, fsys, activeName, newerLine(t))

	_, err := Open(dir, Config{NodeID: "n1", FS: fsys})
	require.ErrorIs(t, err, formats.ErrOtherVersion)
	require.Equal(t, newerLine(t), readFile(t, fsys, activeName))
}

func TestLinesHaveNoSmallLimit(t *testing.T) {
	// 64 KiB is the default limit of bufio.Scanner.
	for _, size := range []int{65_535, 65_536, 1 << 20, 3 << 20} {
		fsys := memfs.New()
		v := open(t, fsys)
		big := records(1, 5)
		big[2].Event.Data = []byte(`"` + strings.Repeat("x", size) + `"`)
		require.NoError(t, v.Append(t.Context(), big))
		require.NoError(t, v.Close())

		got := storedRecords(t, open(t, fsys))
		require.Equal(t, ids(big), ids(got))
		require.True(t, bytes.Equal(big[2].Event.Data, got[2].Event.Data))
	}
}

func TestGarbageWithoutNewlinesIsQuarantinedWithBoundedMemory(t *testing.T) {
	fsys := memfs.New()
	garbage := strings.Repeat("\x00", 300_000)
	writeFile(t, fsys, activeName, lineOf(t, record(1))+garbage+"\n"+lineOf(t, record(2))+garbage)

	v := open(t, fsys, func(c *Config) { c.MaxLineBytes = 100_000 })
	require.Empty(t, cmp.Diff(records(1, 2), storedRecords(t, v)))
	require.Equal(t, garbage+"\n"+garbage+"\n", readFile(t, fsys, quarantineName))
}

func TestFullVolumeRejectsRecordsUntilThereIsSpace(t *testing.T) {
	// Each record gets a file of its own, and either limit leaves room for three.
	for name, bound := range map[string]func(*Config){
		"bytes": func(c *Config) { c.MaxBytes, c.SegmentBytes = 4500, 1 },
		"files": func(c *Config) { c.MaxFiles, c.SegmentBytes = 3, 1 },
	} {
		fsys := memfs.New()
		v := open(t, fsys, bound)

		stored := 0
		var err error
		for n := 1; err == nil; n++ {
			if err = v.Append(t.Context(), records(n, n)); err == nil {
				stored = n
			}
		}
		require.ErrorIs(t, err, ErrFull, name)
		require.Equal(t, 3, stored, name)
		require.Len(t, storedRecords(t, v), stored, "nothing is lost or deleted at the bound")

		require.True(t, statsOf(t, v).Full)

		require.NoError(t, v.Close())
		v = open(t, fsys, bound)
		require.ErrorIs(t, v.Append(t.Context(), records(9, 9)), ErrFull, "after a restart too")

		require.NoError(t, fsys.Remove(dir+"/"+sealedName(1)), "an operator frees space")
		require.NoError(t, v.Append(t.Context(), records(9, 9)), "without a restart")
		require.Equal(t, []string{"2", "3", "9"}, ids(storedRecords(t, v)))
		require.Equal(t, int64(len(lineOf(t, record(2)))*3), statsOf(t, v).Bytes)
	}
}

// Full (sealed) files are numbered in order. A running volume does not reuse the number of a file that an operator has
// removed.
func TestSealedNumbersAreNotUsedTwice(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(1))
	require.NoError(t, v.Append(t.Context(), records(1, 1)))
	require.NoError(t, fsys.Remove(dir+"/"+sealedName(1)))

	require.NoError(t, v.Append(t.Context(), records(2, 2)))
	require.Equal(t, []string{sealedName(2)}, fileNames(t, fsys))
}

func TestTheVolumeRecoversFromFailedWritesAndAckedRecordsStay(t *testing.T) {
	noSpace := errors.New("no space left on device")
	for name, fault := range map[string]struct {
		kind    errfs.Kind
		pattern string
		err     error
	}{
		"open":                   {errfs.Open, activeName, noSpace},
		"write":                  {errfs.Write, activeName, noSpace},
		"short write":            {errfs.Write, activeName, &errfs.Short{Bytes: 100, Err: noSpace}},
		"fsync":                  {errfs.Sync, activeName, noSpace},
		"fsync of the directory": {errfs.SyncDir, "dlq", noSpace},
		"truncate":               {errfs.Trunc, activeName, noSpace},
		"rename":                 {errfs.Rename, "sealed-*", noSpace},
		"close":                  {errfs.Close, activeName, noSpace},
	} {
		t.Run(name, func(t *testing.T) {
			for _, nth := range []int{1, 2, 3} {
				base := memfs.New()
				fsys := errfs.Wrap(base, nil)
				v := open(t, fsys, sealAfter(3))
				fsys.Set(errfs.OnNth(fault.kind, fault.pattern, nth, fault.err, nil))

				acked := map[string]bool{}
				for n := 1; n <= 8; n++ {
					r := records(n, n)
					if err := v.Append(t.Context(), r); err != nil {
						require.NoError(t, v.Append(t.Context(), r), "the fault occurs only once, so a retry succeeds")
					}
					acked[r[0].ID] = true
				}

				check := func(v *Volume) {
					seen := map[string]bool{}
					for _, r := range storedRecords(t, v) {
						seen[r.ID] = true
					}
					require.Equal(t, acked, seen)
				}
				fsys.Set(nil)
				check(v)

				// A power cut keeps none, half or all of the unsynced data.
				for _, keep := range []float64{0, 0.5, 1} {
					crashed := base.CrashClone(uint64(nth), keep)
					again, err := Open(dir, Config{NodeID: "n1", FS: crashed})
					require.NoError(t, err)
					check(again)
					require.NoError(t, again.Close())
				}
			}
		})
	}
}

func TestEveryAckedRecordSurvivesACrashAtEveryStep(t *testing.T) {
	base := memfs.New()
	acked := 0
	type crash struct {
		fs    *memfs.FS
		acked int
	}
	var crashes []crash

	// snap records what a power cut could leave now, with half, none or all of the unsynced data.
	snap := func() {
		for seed := range uint64(3) {
			crashes = append(crashes, crash{base.CrashClone(seed, 0.5), acked})
		}
		crashes = append(crashes, crash{base.CrashClone(0, 0), acked}, crash{base.CrashClone(0, 1), acked})
	}

	fsys := errfs.Wrap(base, func(op errfs.Op) error {
		if op.Kind.Mutates() {
			snap()
		}
		return nil
	})

	// The second start seals the active file, so the crashes cover that too.
	for range 2 {
		v := open(t, fsys, sealAfter(3))
		for range 4 {
			require.NoError(t, v.Append(t.Context(), records(acked+1, acked+1)))
			acked++
		}
		require.NoError(t, v.Close())
	}
	snap()
	require.Greater(t, len(crashes), 100)

	for i, c := range crashes {
		check := func(fsys vfs.FS) {
			v, err := Open(dir, Config{NodeID: "n1", FS: fsys})
			require.NoError(t, err, "crash %d", i)
			require.Subset(t, ids(storedRecords(t, v)), ids(records(1, c.acked)), "crash %d lost a record", i)

			require.NoError(t, v.Append(t.Context(), records(0x99, 0x99)))
			require.Contains(t, ids(storedRecords(t, v)), "99")
			require.NoError(t, v.Close())
		}

		// Recover from the crash, and then from a second crash at each step of that recovery.
		var secondCrashes []*memfs.FS
		check(errfs.Wrap(c.fs, func(op errfs.Op) error {
			if op.Kind.Mutates() {
				secondCrashes = append(secondCrashes, c.fs.CrashClone(uint64(i), 0.5))
			}
			return nil
		}))
		require.NotEmpty(t, secondCrashes)
		for _, disk := range secondCrashes {
			check(disk)
		}
	}
}

func TestMetricsShowDepthAgeAndFailures(t *testing.T) {
	fsys := memfs.New()
	reg := prometheus.NewRegistry()
	v := open(t, fsys, func(c *Config) {
		c.Registerer = reg
		c.Now = func() time.Time { return startTime.Add(time.Minute) }
		c.MaxBytes = 5000
	})

	poison := record(10)
	poison.State = Poison
	require.NoError(t, v.Append(t.Context(), append(records(1, 2), poison)))
	require.ErrorIs(t, v.Append(t.Context(), records(3, 6)), ErrFull)

	// Record n dates from n seconds after startTime, so records 1 and 10 are now 59 and 50 seconds old.
	require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
		# HELP penstock_dlq_depth Dead-letter records in this node's volume.
		# TYPE penstock_dlq_depth gauge
		penstock_dlq_depth 2
		# HELP penstock_dlq_oldest_seconds Age of the oldest dead letter in this node's volume; 0 if there is none.
		# TYPE penstock_dlq_oldest_seconds gauge
		penstock_dlq_oldest_seconds 59
		# HELP penstock_dlq_write_failures_total Failed writes to the dead-letter volume, including those to a full one.
		# TYPE penstock_dlq_write_failures_total counter
		penstock_dlq_write_failures_total 1
		# HELP penstock_poison_depth Poison records in this node's volume.
		# TYPE penstock_poison_depth gauge
		penstock_poison_depth 1
		# HELP penstock_poison_oldest_seconds Age of the oldest poison record in this node's volume; 0 if there is none.
		# TYPE penstock_poison_oldest_seconds gauge
		penstock_poison_oldest_seconds 50
	`), "penstock_dlq_depth", "penstock_dlq_oldest_seconds", "penstock_dlq_write_failures_total", "penstock_poison_depth", "penstock_poison_oldest_seconds"))

	require.NoError(t, v.Close())
	require.ErrorIs(t, v.Append(t.Context(), records(1, 1)), ErrClosed)
	count, err := testutil.GatherAndCount(reg)
	require.NoError(t, err)
	require.Zero(t, count, "a closed volume shows nothing")
}
