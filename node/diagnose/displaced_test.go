package diagnose

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
)

func TestFilteredEventsAreAChangeOnlyIfTheyTakeThePlaceOfMatches(t *testing.T) {
	const hour = int(time.Hour / readInterval)
	const day = 24 * hour
	for name, test := range map[string]struct {
		period func(i int) (matches, filtered uint64)
		want   bool
	}{
		"a type is renamed": {func(i int) (uint64, uint64) {
			if i < day {
				return 50, 50
			}
			return 0, 100
		}, true},
		"a type is renamed in a shop with six events a day": {func(i int) (uint64, uint64) {
			switch {
			case i%(4*hour) != 0:
				return 0, 0
			case i < 7*day:
				return 1, 0
			}
			return 0, 1
		}, true},
		"a type is added": {func(i int) (uint64, uint64) { return 50, uint64(5000 * min(i/day, 1)) }, false},
		"nights and weekends have only heartbeats and an import": {func(i int) (uint64, uint64) {
			switch {
			case i%day < 10*hour && i/day%7 < 5:
				return 50, 1
			case i%day/hour == 16:
				return 0, 5000
			}
			return 0, 1
		}, false},
	} {
		now := time.Unix(1e9, 0)
		m := matching{LastMatch: now}
		var matches, filtered uint64
		found := false
		for i := range 14 * day {
			newMatches, newFiltered := test.period(i)
			matches += newMatches
			filtered += newFiltered
			now = now.Add(readInterval)
			m.endPeriod(now, matches, filtered)
			found = found || m.Displaced
		}
		require.Equal(t, test.want, found, name)
	}
}

func TestDisplacedMatchesAreAFilterMismatchUntilTheNextMatch(t *testing.T) {
	withThree(t, emit.Status{}, func(t *testing.T, c *three) {
		channel, _ := c.Machine.Channel("orders")
		channel.Spec.Emitters[0].Filter = "data.cents > 100"
		c.Put(channel.Spec)

		e := c.Emitter("orders", "crm")
		c.reports["n3"].Displaced = []matching{{
			Ref:          e.EmitterRef,
			SelectionSeq: e.SelectionSeq,
			LastMatch:    c.Now(),
			Matches:      matchesOf(&e),
			UsualMatches: 100,
			Displaced:    true,
		}}
		findings := c.status(t, false).Findings
		require.Len(t, findings, 1)
		require.Equal(t, string(filterMismatch), findings[0].Kind)

		// The record is now from before the emitter's latest match.
		c.reports["n3"].Displaced[0].Matches--
		c.service.Refresh()
		require.Empty(t, c.status(t, false).Findings)
	})
}
