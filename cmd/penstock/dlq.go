package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"penstock/client"
)

func (a *app) dlqCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "dlq", Short: "Inspect, replay and discard dead letters"})
	c.AddCommand(a.dlqList(), a.dlqShow(), dlqReplayCommand(a), a.dlqDiscard(), a.dlqExport())
	return c
}

func (a *app) dlqList() *cobra.Command {
	f := client.DeadLetterFilter{Events: true}
	c := &cobra.Command{
		Use: "list", Short: "List dead letters and poison events", Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !slices.Contains([]string{"", "dead", "poison", "parked", "retrying"}, f.State) {
				return usageError{fmt.Errorf("--state %q: want dead, poison, parked or retrying", f.State)}
			}
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()
			letters, err := c.DeadLetters(cmd.Context(), f)
			if err == nil && len(letters) == 0 && f.Channel != "" {
				_, err = c.Channel(cmd.Context(), f.Channel) // report a mistyped name instead of an empty list
			}
			if err != nil {
				return err
			}
			return a.print(map[string]any{"dead_letters": each(letters, letterJSONOf)}, fitted(a.output, func(w io.Writer) {
				row(w, "ID", "CHANNEL", "EMITTER", "POSITION", "STATE", "CLASS", "STATUS", "ATTEMPTS", "AT", "OWNER", "EVENT", "REASON")
				for _, d := range letters {
					if d.Events > 1 {
						d.State += fmt.Sprintf(" (%d events)", d.Events)
					}
					row(w, d.ID, d.Channel, d.Emitter, d.Position, d.State, d.Class, statusText(d.Status), d.Attempts, d.DeadLetteredAt, d.Owner, d.EventID, d.Reason)
				}
			}, "OWNER", "CLASS", "POSITION", "ATTEMPTS"))
		},
	}
	c.Flags().StringVar(&f.Channel, "channel", "", "filter by channel")
	c.Flags().StringVar(&f.Emitter, "emitter", "", "filter by emitter")
	c.Flags().StringVar(&f.State, "state", "", "dead | poison; parked | retrying for pending events that block their key")
	return a.mayBeStale(c)
}

func (a *app) dlqShow() *cobra.Command {
	return a.mayBeStale(&cobra.Command{
		Use: "show ID", Short: "Show one dead letter", Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()
			d, err := c.DeadLetter(cmd.Context(), list[0])
			if err != nil {
				return err
			}
			return a.print(d, func(w io.Writer) {
				b, _ := json.MarshalIndent(d, "", "  ")
				fmt.Fprintln(w, string(b))
			})
		},
	})
}

// statusText is an HTTP status; an attempt that got no answer has none.
func statusText(status int) string {
	if status == 0 {
		return "-"
	}
	return strconv.Itoa(status)
}
