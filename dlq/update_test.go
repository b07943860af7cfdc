package dlq

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// latestRecords returns the latest record of each id, as an export has them.
func latestRecords(t require.TestingT, v *Volume) map[string]Record {
	var export bytes.Buffer
	_, err := v.Export(context.Background(), &export, nil)
	require.NoError(t, err)

	out := map[string]Record{}
	for line := range bytes.Lines(export.Bytes()) {
		r, err := ParseLine(line)
		require.NoError(t, err)
		require.NotContains(t, out, r.ID, "an id came twice")
		out[r.ID] = r
	}
	return out
}

// failedReplay returns the change that adds a failed attempt to a record, and raises its number of replays to count.
func failedReplay(id string, count int) Change {
	return Change{
		ID:              id,
		RedeliveryCount: count,
		Attempt:         &delivery.Attempt{At: startTime.Add(time.Duration(count) * time.Hour), Class: delivery.ClassTransient, Status: 502, Reason: "again"},
	}
}

func TestAFailedReplayIsWrittenIntoTheRecordAndTheOthersStayByteForByte(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(3))
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), records(3, 4)))
	name := sealedName(1)
	before := strings.SplitAfter(readFile(t, fsys, name), "\n")

	require.NoError(t, v.Update(t.Context(), []Change{failedReplay(record(1).ID, 4), failedReplay("unknown", 1)}))
	after := strings.SplitAfter(readFile(t, fsys, name), "\n")
	require.Equal(t, before[1:], after[1:])
	require.NotEqual(t, before[0], after[0])

	got, ok, err := v.Get(record(1).ID)
	require.NoError(t, err)
	require.True(t, ok)
	require.Equal(t, 4, got.RedeliveryCount)
	require.Equal(t, record(1).AttemptCount+3, got.AttemptCount, "two replays were never noted, but count")
	require.Equal(t, "again", got.Attempts[2].Reason)
	require.Equal(t, record(1).ID, got.ID, "ids never change")
	require.Equal(t, record(1).Event, got.Event)

	require.NoError(t, v.Update(t.Context(), []Change{{ID: record(1).ID, RedeliveryCount: 2}}))
	got, _, _ = v.Get(record(1).ID)
	require.Equal(t, 4, got.RedeliveryCount, "the count never goes down")

	// Only a limited number of attempts is kept.
	for n := range 20 {
		require.NoError(t, v.Update(t.Context(), []Change{failedReplay(record(1).ID, 5+n)}))
	}
	got, _, _ = v.Get(record(1).ID)
	require.Len(t, got.Attempts, attemptsKept)
}

func TestResolvedRecordsAreRemovedWithTheirDuplicates(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(2))
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), records(1, 3))) // a duplicate in a later file
	require.NoError(t, v.Append(t.Context(), records(3, 3)))
	require.Equal(t, 3, statsOf(t, v).Dead, "an id counts once")

	require.NoError(t, v.Update(t.Context(), resolved(1, 3)))
	require.Equal(t, []string{record(2).ID}, slices.Collect(maps.Keys(latestRecords(t, v))))
	require.Equal(t, 1, statsOf(t, v).Dead)

	require.NoError(t, v.Update(t.Context(), resolved(2)))
	require.Empty(t, fileNames(t, fsys), "a file without records is removed")

	require.NoError(t, v.Close())
	require.Empty(t, latestRecords(t, open(t, fsys)), "nothing comes back at a start")
}

// I8 for rewrites: after a crash or an error at any step, each unresolved record exists once, with its id. At worst, a
// resolved record stays too long.
func TestUpdateSurvivesACrashAndAnErrorAtEveryStep(t *testing.T) {
	// build stores the records 1 to 9 in three sealed files, and record 10 in the active one.
	build := func() *memfs.FS {
		base := memfs.New()
		v, err := Open(dir, Config{NodeID: "n1", FS: base, SegmentBytes: 2500})
		require.NoError(t, err)
		for n := 1; n <= 9; n += 3 {
			require.NoError(t, v.Append(t.Context(), records(n, n+2)))
		}
		require.NoError(t, v.Append(t.Context(), records(10, 10)))
		require.NoError(t, v.Close())
		return base
	}

	// act rewrites two files, empties a third, and merges the rest.
	act := func(v *Volume) error {
		return errors.Join(
			v.Update(t.Context(), []Change{{ID: record(1).ID, Resolved: true}, failedReplay(record(2).ID, 9), failedReplay(record(10).ID, 9)}),
			v.Update(t.Context(), resolved(4, 5, 6)),
			v.Maintain(),
		)
	}

	check := func(t *testing.T, fsys vfs.FS) {
		v, err := Open(dir, Config{NodeID: "n1", FS: fsys})
		require.NoError(t, err)
		defer func() { require.NoError(t, v.Close()) }()

		got := latestRecords(t, v)
		for _, n := range []int{2, 3, 7, 8, 9, 10} {
			r, ok := got[record(n).ID]
			require.True(t, ok, "record %d is lost", n)
			require.Equal(t, record(n).Event, r.Event)
			require.Contains(t, []int{1, 9}, r.RedeliveryCount, "the count is the old or the new one")
		}

		for _, name := range fileNames(t, fsys) {
			require.NotContains(t, name, tmpSuffix, "a leftover stayed")
		}

		// The volume still works, and the interrupted changes can be repeated.
		require.NoError(t, v.Append(t.Context(), records(0x99, 0x99)))
		require.NoError(t, act(v))
		require.NotContains(t, latestRecords(t, v), record(1).ID)
	}

	t.Run("crash", func(t *testing.T) {
		base := build()
		var crashes []*memfs.FS
		fsys := errfs.Wrap(base, func(op errfs.Op) error {
			if op.Kind.Mutates() {
				// A crash keeps half, none or all of the unsynced data.
				crashes = append(crashes, base.CrashClone(1, 0.5), base.CrashClone(0, 0), base.CrashClone(0, 1))
			}
			return nil
		})

		v, err := Open(dir, Config{NodeID: "n1", FS: fsys, MaxFiles: 2})
		require.NoError(t, err)
		require.NoError(t, act(v))
		require.NoError(t, v.Close())

		require.Greater(t, len(crashes), 40)
		for i, c := range crashes {
			t.Run(fmt.Sprint(i), func(t *testing.T) { check(t, c) })
		}
	})

	for _, kind := range []errfs.Kind{errfs.Write, errfs.Sync, errfs.SyncDir, errfs.Rename, errfs.Remove, errfs.Open, errfs.Close} {
		t.Run("error of "+string(kind), func(t *testing.T) {
			for nth := 1; nth < 12; nth++ {
				base := build()
				fsys := errfs.Wrap(base, nil)
				v, err := Open(dir, Config{NodeID: "n1", FS: fsys, MaxFiles: 2})
				require.NoError(t, err)

				fsys.Set(errfs.OnNth(kind, "*", nth, errors.New("disk"), nil))
				_ = act(v)

				fsys.Set(nil)
				require.NoError(t, act(v), "it goes on when the disk is fixed")
				require.Len(t, latestRecords(t, v), 6)
				require.NoError(t, v.Close())
				check(t, base.CrashClone(uint64(nth), 0))
			}
		})
	}
}

// Removing a record rewrites its file. A corrupt line that turns up during the rewrite is saved in the quarantine file.
func TestRewritingMovesDamageToTheQuarantine(t *testing.T) {
	fsys := memfs.New()
	v := open(t, fsys, sealAfter(3))
	require.NoError(t, v.Append(t.Context(), records(1, 3)))

	// Damage the second line while the volume is open.
	text := readFile(t, fsys, sealedName(1))
	damaged := strings.Replace(text, `"n":2`, `"n":7`, 1)
	writeFile(t, fsys, sealedName(1), damaged)

	require.NoError(t, v.Update(t.Context(), resolved(1)))
	require.Equal(t, []string{record(3).ID}, slices.Collect(maps.Keys(latestRecords(t, v))))
	require.Equal(t, strings.SplitAfter(damaged, "\n")[1], readFile(t, fsys, quarantineName))
}

// A caller does not retry what has succeeded, so a success must survive a power cut whichever step failed.
func TestAVolumeReportsSuccessOnlyForWhatIsDurable(t *testing.T) {
	for name, c := range map[string]struct {
		act  func(*Volume) error
		want []int // what remains of the records 1 to 3, or is added
	}{
		"update": {func(v *Volume) error {
			return v.Update(t.Context(), resolved(1, 3))
		}, []int{2}},
		"prune": {func(v *Volume) error {
			_, err := v.Prune(t.Context(), noneKnownOpen, func(r *Record) bool { return r.Seq == 2 })
			return err
		}, []int{2}},
		"rebuild": {func(v *Volume) error { _, err := v.Rebuild(t.Context(), recordSeq(record(4)), allOpen); return err }, []int{1, 2, 3, 4}},
		"merge":   {func(v *Volume) error { return v.locked(v.compact) }, []int{1, 2, 3}},
	} {
		// Fail each disk operation in turn. Every round counts the operations in steps, which extends the loop.
		for failing, steps := 1, 1; failing <= steps; failing++ {
			disk := memfs.New()
			fsys := errfs.Wrap(disk, nil)
			v := open(t, fsys)
			for _, batch := range [][]Record{records(1, 2), records(3, 3)} {
				require.NoError(t, v.Append(t.Context(), batch))
				require.NoError(t, v.locked(v.sealActive))
			}

			steps = 0
			fsys.Set(func(op errfs.Op) error {
				if !op.Kind.Mutates() {
					return nil
				}
				if steps++; steps == failing {
					return errors.New("disk")
				}
				return nil
			})
			err := c.act(v)
			fsys.Set(nil)
			if steps == failing {
				steps++ // there may be a further step
			}

			// After an error, a retry must complete the work.
			if err != nil {
				require.NoError(t, c.act(v), "%s after a fault at step %d", name, failing)
				require.Len(t, latestRecords(t, v), len(c.want), "%s after a fault at step %d", name, failing)
				continue
			}

			var got []int
			for _, r := range latestRecords(t, open(t, disk.CrashClone(0, 0))) {
				got = append(got, int(r.Seq))
			}
			require.ElementsMatch(t, c.want, got, "%s with a fault at step %d", name, failing)
		}
	}
}
