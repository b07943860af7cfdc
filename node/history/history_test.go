package history

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/frozen"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
)

var (
	noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)
	crm  = Series{ChannelIndex: 1, EmitterIndex: 2}
)

// watch adds samples with the same figures, and returns the time of the last.
func watch(r *Rings, from time.Time, d time.Duration, f Figures) time.Time {
	step := Spans[0].Step
	for at := from.Add(step); !at.After(from.Add(d)); at = at.Add(step) {
		r.add(at, step, []Series{crm}, map[Series]Figures{crm: f})
	}
	return from.Add(d)
}

func TestEachRingHasTheSameRateAndForgetsWhatIsOlderThanItsSpan(t *testing.T) {
	r := new(Rings)
	watch(r, noon, 8*24*time.Hour, Figures{Delivered: 50, Pending: 7, Timed: 50, Seconds: 1, P99: 0.25})
	for i, span := range Spans {
		points := Merge(noon, noon.AddDate(1, 0, 0), span.Step, r.Steps(i, crm))
		require.Len(t, points, int(span.Length/span.Step), span.Name)
		require.Equal(t, apitype.Rates{Delivered: 10, Pending: 7, MeanSeconds: 0.02, P99Seconds: 0.25}, points[1].Rates, span.Name)
	}
}

func TestOtherNodesFillAGapAndOnlyTheOwnerKnowsTheTimes(t *testing.T) {
	owner, other := new(Rings), new(Rings)
	watch(owner, noon, 90*time.Second, Figures{Delivered: 5, Timed: 5, Seconds: 1})
	watch(other, noon, 2*time.Minute, Figures{Delivered: 5})
	watch(other, noon.Add(3*time.Minute), time.Minute, Figures{})
	busy := apitype.Rates{Delivered: 1, MeanSeconds: 0.2}
	want := []apitype.Point{{At: noon, Rates: busy}, {At: noon.Add(time.Minute), Rates: busy}, {At: noon.Add(3 * time.Minute)}}
	require.Equal(t, want, Merge(noon, noon.Add(time.Hour), time.Minute, owner.Steps(1, crm), other.Steps(1, crm)))
	require.Equal(t, want, Merge(noon, noon.Add(time.Hour), time.Minute, other.Steps(1, crm), owner.Steps(1, crm)))
}

func TestASeriesThatDoesNotFitIsAGapAndNotIdle(t *testing.T) {
	r, rows := new(Rings), map[Series]Figures{}
	var order []Series
	for i := range uint64(maxRows + 1) {
		order, rows[Series{ChannelIndex: i}] = append(order, Series{ChannelIndex: i}), Figures{Accepted: 1}
	}
	r.add(noon, time.Second, order, rows)
	require.Len(t, r.Steps(0, order[maxRows-1]), 1)
	require.Empty(t, r.Steps(0, order[maxRows]))
}

func TestTheFirstVersionOfTheFileStaysReadableAndDamageIsNoticed(t *testing.T) {
	const fixture = "testdata/format/history-1.gz"
	want := new(Rings)
	watch(want, watch(want, noon, 10*time.Second, Figures{1, 2, 3, 4, 0, 0, 5, 6, 7, 8, 0, 0, 0, 0}), 5*time.Second, Figures{})
	if frozen.Missing(t, fixture) {
		require.NoError(t, want.save(vfs.OS, fixture))
	}
	got := new(Rings)
	require.NoError(t, got.load(vfs.OS, fixture))
	require.Equal(t, want.rings, got.rings)

	disk := memfs.New()
	require.NoError(t, want.save(disk, "/history.gz"))
	file, err := vfs.ReadFile(disk, "/history.gz")
	require.NoError(t, err)
	for i := range file {
		file[i] ^= 1
		if rings, _, err := decode(file); err == nil {
			require.Equal(t, want.rings, rings, "byte %d", i)
		}
		file[i] ^= 1
	}
}

func TestAChartDoesNotFallToZeroBeforeTheOwnerHasTakenItsSample(t *testing.T) {
	waiting := Figures{Oldest: 30}
	owner, other := []Step{{At: 5, Watched: 5, Figures: waiting}}, []Step{{At: 5, Watched: 5}, {At: 10, Watched: 5}}
	require.Len(t, Merge(time.Time{}, time.UnixMilli(15_010), Spans[0].Step, owner, other), 1)
	points := Merge(time.Time{}, time.Unix(16, 0), Spans[0].Step, append(owner, Step{At: 10, Watched: 5, Figures: waiting}), other)
	require.Len(t, points, 2)
	require.EqualValues(t, 30, points[1].OldestSeconds)
}

func TestTotalsCountEventsOnceAndAddTheRejectionsOfAllNodes(t *testing.T) {
	step := func(at int64, rejected float32) Step {
		return Step{At: at, Watched: 5, Figures: Figures{Accepted: 7, Rejected: rejected}}
	}
	views := [][]Step{{step(5, 100), step(10, 2)}, {step(10, 3)}}
	from := time.Unix(10, 0)

	accepted, rejected := Totals(from, views...)
	require.EqualValues(t, 7, accepted)
	require.EqualValues(t, 5, rejected)
	require.EqualValues(t, 1, Merge(from, from.Add(time.Minute), Spans[0].Step, views...)[0].Rejected)
}

func TestAnOutageIsADipAndTheBurstAfterItIsNotExtrapolated(t *testing.T) {
	r := new(Rings)
	watch(r, noon, time.Minute, Figures{Accepted: 100})
	watch(r, noon.Add(110*time.Second), 5*time.Second, Figures{Accepted: 500})
	now := watch(r, noon.Add(115*time.Second), 25*time.Second, Figures{Accepted: 100})

	var rates []float64
	for _, point := range Merge(noon, now.Add(2*time.Second), time.Minute, r.Steps(1, crm)) {
		rates = append(rates, point.Accepted)
	}
	require.Equal(t, []float64{20, 10, 20}, rates, "a whole minute, the one with the outage, and an unfinished one")
}
