package calendar

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

var start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// at returns the instant that lies d after start.
func at(d time.Duration) int64 { return start.Add(d).UnixNano() }

// withOutage adds an outage of this length at a stamp.
func withOutage(c Calendar, stamp int64, length time.Duration) Calendar {
	c = c.With(Change{Stamp: stamp, Stopped: true})
	return c.With(Change{Stamp: stamp + 1, Wall: c.Time(stamp + 1).Add(length).UnixNano()})
}

func TestACorrectionMovesAllStampsAndIsSafeToRetry(t *testing.T) {
	change := Change{Stamp: at(time.Hour), Wall: at(3 * time.Hour)}
	c := Calendar{}.With(change)

	require.Equal(t, "2030-01-01T02:00:00Z", c.Timestamp(at(0)))
	require.Equal(t, at(0), c.Stamp(start.Add(2*time.Hour)))
	require.Equal(t, at(time.Minute), c.Add(at(0), time.Minute))
	require.Empty(t, c.Timestamp(0))
	require.Zero(t, c.Convert(time.Time{}))
	require.Equal(t, c, c.With(change))
}

func TestAnOutageMovesOnlyLaterStampsAndCountsAsTime(t *testing.T) {
	c := withOutage(withOutage(Calendar{}, at(day), 10*day), at(2*day), 20*day)

	for stamp, want := range map[int64]time.Duration{at(0): 0, at(36 * time.Hour): 276 * time.Hour, at(3 * day): 33 * day} {
		require.Equal(t, start.Add(want), c.Time(stamp))
		require.Equal(t, stamp, c.Stamp(start.Add(want)))
		require.Equal(t, stamp, c.Add(at(0), want))
		require.Equal(t, at(0), c.Add(stamp, -want))
	}
	require.Equal(t, at(day), c.Stamp(start.Add(5*day)), "a time within an outage")
	require.Equal(t, c, c.With(Change{Stamp: at(2 * day), Stopped: true}), "a late duplicate begins no doubt")
}

func TestOnlyTheLatestOutagesAreRemembered(t *testing.T) {
	var c Calendar
	for i := range MaxOutages + 1 {
		c = withOutage(c, at(time.Duration(i)*day), 10*day)
	}
	require.Len(t, c.Outages, MaxOutages)
	require.Equal(t, at(day), c.Outages[0].At)
	require.Equal(t, (MaxOutages+1)*10*day, c.Offset)
}

func TestFarTimesGetTheNearestStamp(t *testing.T) {
	for _, offset := range []time.Duration{0, -365 * day, 365 * day} {
		c := withOutage(Calendar{Offset: offset}, at(0), 10*day)
		require.EqualValues(t, farthest, c.Stamp(time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)))
		require.EqualValues(t, 1, c.Stamp(time.Time{}))
	}
}

func TestTheLimitOfDeliverAtIsLiftedWhereTheCalendarMayBeBehind(t *testing.T) {
	require.Zero(t, Calendar{}.With(Change{Stamp: at(0)}).LimitFrom(at(time.Hour)))

	setBack := Calendar{}.With(Change{Stamp: at(time.Hour), Wall: at(0)})
	require.Zero(t, setBack.LimitFrom(at(0)))
	require.Equal(t, at(time.Hour), setBack.LimitFrom(at(2*time.Hour)))
}
