package diagnose

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/node/history"
)

func TestMatchesAreDisplacedOnlyIfFilteredEventsTakeTheirPlace(t *testing.T) {
	const lastMatch = 5000
	every := func(gap time.Duration) func(int) time.Duration {
		return func(n int) time.Duration { return time.Duration(n) * gap }
	}
	importAtMidnight := func(n int) time.Duration { return min(time.Duration(n)*50*time.Second, 6*time.Hour) }

	for name, test := range map[string]struct {
		share         float64
		before, after func(n int) time.Duration // the time between the last match and the n-th event from it
		want          bool
	}{
		"a type is renamed":                    {0.5, every(time.Second), every(time.Second), true},
		"a type is renamed in a quiet shop":    {0.9, every(4 * time.Hour), every(4 * time.Hour), true},
		"one of two customers stops":           {0.5, every(time.Second), every(2 * time.Second), false},
		"a rare type stops":                    {0.01, every(time.Second), every(time.Second), false},
		"a night has heartbeats and an import": {0.98, every(time.Second), importAtMidnight, false},
	} {
		_, displaced := displacedAt(lastMatch, lastMatch, test.share, func(seq uint64) (time.Time, bool) {
			stopped := time.Unix(1e9, 0)
			if seq < lastMatch {
				return stopped.Add(-test.before(int(lastMatch - seq))), true
			}
			return stopped.Add(test.after(int(seq - lastMatch))), true
		})
		require.Equal(t, test.want, displaced, name)
	}
}

// findsUnrouted plays an hour of traffic at first, and then a day of later traffic. It reports whether that is ever a finding.
func findsUnrouted(seed uint64, first, later routedTraffic) bool {
	random := rand.New(rand.NewPCG(seed, 0))
	u := unrouted{Began: time.Unix(1e9, 0)}
	changeAt := u.Began.Add(time.Hour)

	for u.Began.Sub(changeAt) < 24*time.Hour {
		traffic := later
		if u.Began.Before(changeAt) {
			traffic = first
		}

		var sampled history.Period
		for range traffic.events {
			if random.Float64() < traffic.share {
				sampled.Bad++
			} else {
				sampled.Good++
			}
		}

		u.endPeriod(u.Began.Add(traffic.period), u.After+traffic.events, sampled)
		if u.Track.HasChanged(unroutedRule) {
			return true
		}
	}
	return false
}

type routedTraffic struct {
	events uint64
	period time.Duration
	share  float64 // of events that no emitter selects
}

func TestUnroutedEventsAreNoChangeAtAnySteadyShare(t *testing.T) {
	for _, share := range []float64{0, 0.005, 0.02, 0.1, 0.3, 0.5, 0.95, 1} {
		for seed := range uint64(20) {
			traffic := routedTraffic{minRouted, readInterval, share}
			require.False(t, findsUnrouted(seed, traffic, traffic), "share %v, seed %d", share, seed)
		}
	}
}

func TestUnroutedEventsAreAChangeOnlyIfTheirShareAndRateRise(t *testing.T) {
	busy := func(share float64) routedTraffic { return routedTraffic{maxRouted, readInterval, share} }

	require.True(t, findsUnrouted(1, busy(0), busy(0.025)), "one of 40 customers has no emitter")
	require.True(t, findsUnrouted(1, busy(0.1), busy(0.55)), "one of two producers renames a field")
	require.False(t, findsUnrouted(1, busy(0.01), routedTraffic{minRouted, 10 * readInterval, 1}), "only heartbeats are left")
}

func TestARiseQuotesOnlyTheHistoryThatWasSeen(t *testing.T) {
	v := view{now: time.Unix(1e9, 0)}
	describeAfter := func(ordinaryPeriods int) string {
		var track history.Track
		for range ordinaryPeriods {
			track.Add(wasteRule, v.now, history.Period{Bad: 1, Good: 9})
		}
		track.Add(wasteRule, v.now, history.Period{Bad: 1, Good: 1})
		return v.describeRise(track)
	}

	require.NotContains(t, describeAfter(0), "before")
	require.Contains(t, describeAfter(6), "was "+percent(0.1)+" before")
}
