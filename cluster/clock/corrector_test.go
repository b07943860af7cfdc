package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/calendar"
)

// The calendar maps the cluster's steady time to dates. It is corrected only when a majority of wall clocks agree that
// it is wrong, usually after settleTime. A very large step forward is recorded as an unconfirmed jump.
func TestTheCalendarFollowsOnlyAMajorityOfClocks(t *testing.T) {
	const (
		never = time.Duration(-1)
		hour  = time.Hour
		year  = 365 * 24 * hour
	)
	for name, c := range map[string]struct {
		ahead       [3]time.Duration // of each wall clock; the first is the leader's
		unconfirmed bool             // the calendar starts with a jump that is not confirmed
		after       time.Duration    // when a correction is due
		wantJump    bool             // the correction is an unconfirmed jump
	}{
		"all are nearly right":        {ahead: [3]time.Duration{tolerance, tolerance, tolerance}, after: never},
		"the leader is behind":        {ahead: [3]time.Duration{-hour, 0, 0}, after: never},
		"no two agree":                {ahead: [3]time.Duration{-hour, hour, 2 * hour}, after: never},
		"all have lost their time":    {ahead: [3]time.Duration{-50 * year, -50 * year, -50 * year}, after: never},
		"two are ahead":               {ahead: [3]time.Duration{0, hour, hour}, after: settleTime},
		"two with the leader go back": {ahead: [3]time.Duration{-hour, -hour, 0}, after: 0},
		"two reports seem behind":     {ahead: [3]time.Duration{0, -hour, -hour}, after: settleTime},
		"all are far ahead":           {ahead: [3]time.Duration{year, year, year}, after: settleTime, wantJump: true},
		"all stay far ahead":          {ahead: [3]time.Duration{year, year, year}, unconfirmed: true, after: never},
		"all have come back":          {unconfirmed: true, after: settleTime},
	} {
		t.Run(name, func(t *testing.T) {
			var cal calendar.Calendar
			if c.unconfirmed {
				cal.Jump.Since = start.UnixNano()
			}

			var corrector Corrector
			for passed := time.Duration(0); passed < 2*settleTime; passed += time.Second {
				now := start.Add(passed).UnixNano()
				walls := []int64{now + int64(c.ahead[0]), now + int64(c.ahead[1]), now + int64(c.ahead[2])}
				if change, due := corrector.Next(cal, Comparison{Now: now, Own: walls[0], Walls: walls, Voters: 3}); due {
					require.Equal(t, c.after, passed)
					require.Equal(t, c.wantJump, cal.With(change, change.Stamp).Unconfirmed())
					return
				}
			}

			require.Equal(t, never, c.after, "no correction became due")
		})
	}
}
