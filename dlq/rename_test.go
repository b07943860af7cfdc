package dlq

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// renamed changes the id of record 1, which withSupersededRecord has stored twice.
var renamed = []Change{{ID: record(1).ID, NewID: record(9).ID}}

// withSupersededRecord stores the records 1 and 2 in one file, and a later version of record 1 in another. It returns that version.
func withSupersededRecord(t *testing.T, v *Volume) Record {
	latest := record(1)
	latest.Reason = "the latest"
	require.NoError(t, v.Append(t.Context(), records(1, 2)))
	require.NoError(t, v.Append(t.Context(), []Record{latest}))
	return latest
}

func TestARecordKeepsAllButItsIDAndLeavesNoCopyUnderTheOldOne(t *testing.T) {
	v := open(t, memfs.New(), sealAfter(2))
	want := withSupersededRecord(t, v)
	want.ID = record(9).ID

	require.NoError(t, v.Update(t.Context(), renamed))

	got, found, err := v.Get(want.ID)
	require.NoError(t, err)
	require.True(t, found)
	require.Equal(t, want, got)
	require.False(t, v.Holds(record(1).ID))
	require.Equal(t, 2, statsOf(t, v).Dead)
	require.Equal(t, []Record{record(2), want}, storedRecords(t, v))
}

func TestAChangeOfAnIDCanBeRepeatedAfterAnErrorOrACrashAtEveryStep(t *testing.T) {
	for _, kind := range []errfs.Kind{errfs.Write, errfs.Sync, errfs.SyncDir, errfs.Rename, errfs.Remove} {
		for nth := 1; nth <= 4; nth++ {
			base := memfs.New()
			fsys := errfs.Wrap(base, nil)
			v := open(t, fsys, sealAfter(2))
			latest := withSupersededRecord(t, v)

			fsys.Set(errfs.OnNth(kind, "*", nth, errors.New("disk"), nil))
			_ = v.Update(t.Context(), renamed)
			fsys.Set(nil)
			crashed := open(t, base.CrashClone(0, 0))

			for _, v := range []*Volume{v, crashed} {
				require.NoError(t, v.Update(t.Context(), renamed))

				got := latestRecords(t, v)
				require.ElementsMatch(t, []string{record(2).ID, record(9).ID}, slices.Collect(maps.Keys(got)), "%s %d", kind, nth)
				require.Equal(t, latest.Reason, got[record(9).ID].Reason, "%s %d", kind, nth)
				require.Len(t, storedRecords(t, v), 2, "%s %d", kind, nth)
			}
		}
	}
}
