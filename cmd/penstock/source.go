package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
)

func sourceCommand(a *app) *cobra.Command {
	c := group(&cobra.Command{Use: "source", Short: "List, pause and resume sources, and decide on their gaps"})
	paused := flagOf{kind: "source", name: "paused", done: "done", set: (*client.Client).PauseSource}
	skip := flagOf{kind: "source", name: "skip", done: "requested; penstock source list shows the result", set: (*client.Client).DecideGap}
	c.AddCommand(
		paused.command(a, "pause", "Pause a source; it keeps its checkpoint", true),
		paused.command(a, "resume", "Resume a paused source", false),
		skip.command(a, "skip", "Accept the loss at the gap where a source has stopped, and go on behind it", true),
		skip.command(a, "retry", "Check the gap of a source again, after the other system was repaired", false),
	)
	c.AddCommand(&cobra.Command{
		Use: "list CHANNEL", Short: "Show the state of a channel's sources", Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()
			all, err := c.Sources(cmd.Context(), list[0])
			if err != nil {
				return err
			}
			return a.print(map[string]any{"sources": all}, func(w io.Writer) { printSources(w, all) })
		},
	})
	return c
}

func printSources(w io.Writer, all []apitype.Source) {
	row(w, "SOURCE", "STATE", "OWNER", "EPOCH", "ACCEPTED", "DUPLICATES", "POISONED", "LAST COMMIT")
	for _, s := range all {
		last := "-"
		if !s.LastCommit.IsZero() {
			last = s.LastCommit.Format(time.RFC3339)
		}
		if s.Removed {
			s.State = "cleanup " + s.State
		}
		row(w, s.Name, s.State, cmp.Or(s.Owner, "-"), s.Epoch, s.Accepted, s.Duplicates, s.Poisoned, last)
	}
	for _, s := range all {
		for _, name := range slices.Sorted(maps.Keys(s.Gauges)) {
			row(w, fmt.Sprintf("%s: %s %s", s.Name, name, strconv.FormatFloat(s.Gauges[name], 'f', -1, 64)))
		}
		if s.Error != "" {
			row(w, s.Name+": "+s.Error)
		}
	}
}
