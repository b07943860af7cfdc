// Package moment reads a time as a person types it into the command line or the console.
package moment

import (
	"errors"
	"strings"
	"time"

	"penstock/client/apitype"
)

var (
	errNoTime = errors.New("want a duration such as 2h or 3d, a date such as 2027-01-05, or a time such as 2027-01-05T14:03:07Z")
	errNoZone = errors.New("want a time with its zone, so add Z for UTC, or an offset such as +01:00")
)

// Moment is a time, or a distance from now.
type Moment struct {
	at       time.Time     // zero for a duration
	distance time.Duration // from now
	IsDate   bool

	// Query is the moment as nodes read it. A duration stays one, so that it refers to the node's clock.
	Query string
}

// Parse reads a duration, a date, which means its start in UTC, or a time with its zone. It doesn't guess the zone of a
// time, because the wrong one would shift what an action destroys or resends by hours.
func Parse(text string) (Moment, error) {
	if d, err := apitype.ParseDuration(text); err == nil && d >= 0 {
		return Moment{distance: d, Query: text}, nil
	}

	// Nodes add a suffix to a time that is ambiguous because the clocks were set back, and need it back as it is.
	stamp, _, _ := strings.Cut(text, "@")
	if at, err := time.Parse(time.RFC3339, stamp); err == nil && !at.IsZero() {
		return Moment{at: at, Query: text}, nil
	}

	if at, err := time.Parse(time.DateOnly, text); err == nil && !at.IsZero() {
		return Moment{at: at, IsDate: true, Query: at.Format(time.RFC3339)}, nil
	}

	// These are the forms that date, psql, Python and Go print.
	compact := strings.Replace(strings.ToUpper(text), " ", "T", 1)
	for _, clock := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " UTC", " -0700 MST"} {
			if at, err := time.Parse(clock+zone, compact); err == nil && !at.IsZero() {
				return Moment{at: at, Query: at.UTC().Format(time.RFC3339Nano)}, nil
			}
		}
		if _, err := time.Parse(clock, compact); err == nil {
			return Moment{}, errNoZone
		}
	}
	return Moment{}, errNoTime
}

// Range returns the start and the end of a period as nodes read them. It leaves a text that is no time for the node to refuse.
func Range(since, until string, now time.Time) (start, end string) {
	if m, err := Parse(since); err == nil {
		since = m.Query
	}
	if m, err := Parse(until); err == nil {
		until = m.AsEnd(now).Query
	}
	return since, until
}

// AsEnd returns the moment as the end of a period. Nodes refuse an end in the future, which is usually a typo, but tomorrow's
// date is the way to include today, so it means now.
func (m Moment) AsEnd(now time.Time) Moment {
	isTomorrow := m.IsDate && m.at.After(now) && !m.at.AddDate(0, 0, -1).After(now)
	if isTomorrow {
		return Moment{Query: "0s"}
	}
	return m
}

// IsAge reports whether the moment is a distance from now.
func (m Moment) IsAge() bool { return m.at.IsZero() }

// Before returns the time, with a duration counted back from now.
func (m Moment) Before(now time.Time) time.Time {
	if m.IsAge() {
		return now.Add(-m.distance)
	}
	return m.at
}

// After returns the time, with a duration counted forward from now.
func (m Moment) After(now time.Time) time.Time {
	if m.IsAge() {
		return now.Add(m.distance)
	}
	return m.at
}
