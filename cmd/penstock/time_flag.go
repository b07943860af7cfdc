package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"penstock/internal/moment"
)

// timeSpellings completes the help of a flag for a past time.
const timeSpellings = ": an age (2h, 3d), a date (its start in UTC), or a time with its zone"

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
	m, err := moment.Parse(text)
	if err != nil {
		return time.Time{}
	}
	return m.Before(time.Now())
}

func (a *app) resolveTimes(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		value, isTime := flag.Value.(*timeValue)
		if !isTime || err != nil {
			return
		}

		m, invalid := moment.Parse(value.String())
		if invalid != nil {
			err = usageError{fmt.Errorf("--%s: got %q, %w", flag.Name, value, invalid)}
			return
		}

		if flag.Name == "until" {
			m = m.AsEnd(time.Now())
		}

		// Some readers expect an end to include its day. Leaving the day out is the reading that destroys and resends less.
		if m.IsDate && flag.Name != "since" {
			a.notef("penstock: --%s %s means %s, so that day itself is left out", flag.Name, value, m.Query)
		}
		*value = timeValue(m.Query)
	})
	return err
}
