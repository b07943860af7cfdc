package main

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"penstock/client/apitype"
)

// durationValue is a duration flag that also accepts days.
type durationValue struct{ pflag.Value }

func (v durationValue) Set(text string) error {
	d, err := apitype.ParseDuration(text)
	if err != nil {
		return errors.New("want a duration with a unit, such as 30s, 2h or 7d")
	}
	return v.Value.Set(d.String())
}

// acceptDays makes every duration flag of a command and its subcommands accept days.
func acceptDays(c *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		if f.Value.Type() != "duration" {
			return
		}
		f.Value = durationValue{f.Value}

		// The help leaves out the default of a custom type only if it is written as 0.
		if f.DefValue == "0s" {
			f.DefValue = "0"
		}
	}
	c.Flags().VisitAll(wrap)
	c.PersistentFlags().VisitAll(wrap)

	for _, sub := range c.Commands() {
		acceptDays(sub)
	}
}
