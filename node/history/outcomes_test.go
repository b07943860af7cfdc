package history

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/vfs/memfs"
)

var threePeriods = Rule{Periods: 3}

func addPeriods(t *Track, n int, p Period) {
	for range n {
		t.Add(threePeriods, noon, p)
	}
}

func TestATrackFindsOnlyAMarkedRise(t *testing.T) {
	track := Track{Usual: 0.05}
	addPeriods(&track, 3, Period{Bad: 10, Good: 90})
	require.Zero(t, track.Run)

	addPeriods(&track, 3, Period{Bad: 30, Good: 70})
	require.Equal(t, 3, track.Run.Unusual)
}

func TestATrackNeverTakesALongFaultForNormal(t *testing.T) {
	track := Track{Usual: 0.05}
	addPeriods(&track, 10_000, Period{Bad: 30, Good: 70})
	addPeriods(&track, 10_000, Period{})
	require.True(t, track.Run.GoesOn())

	addPeriods(&track, 1, Period{Good: 100})
	require.False(t, track.Run.GoesOn())

	addPeriods(&track, calmPeriods-1, Period{Good: 100})
	require.Equal(t, Track{Usual: 0.05}, track)
}

func TestTracksOfSeveralNodesAddUp(t *testing.T) {
	var a, b Track
	addPeriods(&a, 2, Period{Bad: 1, Good: 1})
	addPeriods(&a, 1, Period{Good: 1})
	addPeriods(&b, 1, Period{Bad: 1, Good: 1})

	require.Equal(t, Run{Since: noon, Total: Period{Bad: 3, Good: 3}, Periods: 3, Unusual: 3}, a.Plus(b).Run)
	require.Equal(t, a.Plus(b), b.Plus(a))
}

func TestOutcomesAreSavedWithTheRings(t *testing.T) {
	disk, before, after := memfs.New(), new(Rings), new(Rings)
	before.KeepOutcomes([]byte("tracks"))
	require.NoError(t, before.save(disk, "/history.gz"))

	require.NoError(t, after.load(disk, "/history.gz"))
	require.Equal(t, "tracks", string(after.TakeLoadedOutcomes()))
	require.Nil(t, after.TakeLoadedOutcomes())
}
