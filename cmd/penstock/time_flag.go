package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"penstock/client/apitype"
)

// timeSpellings completes the help of a flag for a past time.
const timeSpellings = ": an age (2h, 3d), a date (its start in UTC), or a time with its zone"

var (
	errNoTime = errors.New("want a duration such as 2h or 3d, a date such as 2027-01-05, or a time such as 2027-01-05T14:03:07Z")
	errNoZone = errors.New("want a time with its zone, so add Z for UTC, or an offset such as +01:00")
)

// moment is the value of a flag for a time.
type moment struct {
	at       time.Time     // zero for a duration
	distance time.Duration // from now
	isDate   bool

	// query is the moment as nodes read it. A duration stays one, so that it refers to the node's clock.
	query string
}

// parseMoment reads a duration, a date, which means its start in UTC, or a time with its zone. It doesn't guess the zone of a
// time, because the wrong one would shift what a command destroys or resends by hours.
func parseMoment(text string) (moment, error) {
	if d, err := apitype.ParseDuration(text); err == nil && d >= 0 {
		return moment{distance: d, query: text}, nil
	}

	// Nodes add a suffix to a time that is ambiguous because the clocks were set back, and need it back as it is.
	stamp, _, _ := strings.Cut(text, "@")
	if at, err := time.Parse(time.RFC3339, stamp); err == nil && !at.IsZero() {
		return moment{at: at, query: text}, nil
	}

	if at, err := time.Parse(time.DateOnly, text); err == nil && !at.IsZero() {
		return moment{at: at, isDate: true, query: at.Format(time.RFC3339)}, nil
	}

	// These are the forms that date, psql, Python and Go print.
	compact := strings.Replace(strings.ToUpper(text), " ", "T", 1)
	for _, clock := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " UTC", " -0700 MST"} {
			if at, err := time.Parse(clock+zone, compact); err == nil && !at.IsZero() {
				return moment{at: at, query: at.UTC().Format(time.RFC3339Nano)}, nil
			}
		}
		if _, err := time.Parse(clock, compact); err == nil {
			return moment{}, errNoZone
		}
	}
	return moment{}, errNoTime
}

// before returns the time, with a duration counted back from now.
func (m moment) before(now time.Time) time.Time {
	if m.at.IsZero() {
		return now.Add(-m.distance)
	}
	return m.at
}

// after returns the time, with a duration counted forward from now.
func (m moment) after(now time.Time) time.Time {
	if m.at.IsZero() {
		return now.Add(m.distance)
	}
	return m.at
}

// isTomorrow reports whether m is the date after that of now in UTC.
func (m moment) isTomorrow(now time.Time) bool {
	return m.isDate && m.at.After(now) && !m.at.AddDate(0, 0, -1).After(now)
}

// timeValue is a flag for a past time. Before the command runs, resolveTimes checks its text and rewrites it as nodes read it.
type timeValue string

func (v *timeValue) Set(text string) error {
	*v = timeValue(text)
	return nil
}

func (v *timeValue) String() string { return string(*v) }
func (v *timeValue) Type() string   { return "time" }

// addTimeFlag adds a flag for a past time. Its default is the current value of text.
func addTimeFlag(c *cobra.Command, text *string, name, usage string) {
	c.Flags().Var((*timeValue)(text), name, usage+timeSpellings)
}

// pastTime returns the time of a flag that resolveTimes has checked, or the zero time if the flag is not set.
func pastTime(text string) time.Time {
	m, err := parseMoment(text)
	if err != nil {
		return time.Time{}
	}
	return m.before(time.Now())
}

func (a *app) resolveTimes(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		value, isTime := flag.Value.(*timeValue)
		if !isTime || err != nil {
			return
		}

		m, invalid := parseMoment(value.String())
		if invalid != nil {
			err = usageError{fmt.Errorf("--%s: got %q, %w", flag.Name, value, invalid)}
			return
		}

		// Nodes refuse an end in the future, which is usually a typo. Tomorrow's date is the way to include today.
		if flag.Name == "until" && m.isTomorrow(time.Now()) {
			*value = "0s"
			return
		}

		// Some readers expect an end to include its day. Leaving the day out is the reading that destroys and resends less.
		if m.isDate && flag.Name != "since" {
			a.notef("penstock: --%s %s means %s, so that day itself is left out", flag.Name, value, m.query)
		}
		*value = timeValue(m.query)
	})
	return err
}
