package expr

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
)

func TestATimeZoneGivesTheLocalTime(t *testing.T) {
	for expression, want := range map[string]string{
		`timestamp("2027-01-05T12:00:00Z").getHours("Europe/Berlin")`:       "13",
		`timestamp("2027-07-05T12:00:00Z").getHours(data.v)`:                "14",
		`timestamp("2027-07-05T12:00:00+09:00").getMinutes("Asia/Kolkata")`: "30",
		`timestamp("2027-12-31T23:30:00Z").getFullYear("Europe/Berlin")`:    "2028",
		`timestamp("2027-01-05T12:00:00Z").getHours("-03:30")`:              "8",
		`timestamp("2027-01-05T12:00:00+02:00").getHours("UTC")`:            "10",
		`timestamp("2027-01-05T12:00:00+02:00").getHours()`:                 "10",
		`duration("90m").getHours()`:                                        "1",
	} {
		out, err := outputOf(&spec.Emitter{Transform: expression}, eventWithValue(t, "Europe/Berlin"))
		require.NoError(t, err, expression)
		require.Equal(t, want, string(out.Event.Data), expression)
	}
}

// Local, localtime and posixrules exist on many hosts, and mean something else on each.
func TestAnUnknownTimeZoneIsNamedAsTheReason(t *testing.T) {
	fromEvent := &spec.Emitter{Transform: `timestamp(0).getHours(data.v)`}
	for _, zone := range []string{"Europe/Hush", "Local", "localtime", "posixrules", "Europe", "../UTC", "", "+99:00"} {
		_, err := outputOf(fromEvent, eventWithValue(t, zone))
		require.ErrorContains(t, err, "unknown time zone", zone)
		require.NotContains(t, err.Error(), "Hush")

		literal := spec.Emitter{Name: "e", Filter: `timestamp(data.at).getDayOfWeek("` + zone + `") == 0`}
		err = Validate(&spec.Channel{Emitters: []spec.Emitter{literal}})
		require.ErrorContains(t, err, "emitters[e].filter: 1:33: unknown time zone", zone)
	}
}

func TestATimestampDoesNotFollowTheZoneOfTheHost(t *testing.T) {
	berlin, err := loadZone("Europe/Berlin")
	require.NoError(t, err)
	local := time.Local
	time.Local = berlin
	t.Cleanup(func() { time.Local = local })

	e := &spec.Emitter{Transform: `timestamp(data.v) + duration("48h")`}
	out, err := outputOf(e, eventWithValue(t, "2027-03-27T12:00:00+01:00"))
	require.NoError(t, err)
	require.Equal(t, `"2027-03-29T12:00:00+01:00"`, string(out.Event.Data))
}
