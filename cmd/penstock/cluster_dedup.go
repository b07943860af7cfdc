package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

func (a *app) clusterDedupBoundCommand() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "dedup-bound SIZE",
		Short: "Limit the memory for producer ids on each node",
		Long: `Limit the memory for the producer ids of all channels, for example to 2GiB. The limit applies to every node.
At the limit, a channel with dedup.on_full: shorten forgets its oldest ids early. With on_full: reject, new ids get 429.

"cluster status" shows the limit and the usage. "channel show" shows a channel's effective dedup window.
Required role: admin, or operator for all channels.`,
		Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			size, err := spec.ParseSize(list[0])
			if err != nil {
				return usageError{err}
			}

			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			d, err := c.BoundDedup(cmd.Context(), apitype.Size(size), reason)
			if err != nil {
				return err
			}
			return a.print(d, func(w io.Writer) { row(w, "dedup:", dedupText(d)) })
		},
	}

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return c
}

func dedupText(d apitype.Dedup) string {
	return fmt.Sprintf("%s of %s for ids", humanize.Bytes(d.Bytes), humanize.Bytes(d.Bound))
}

func windowText(d apitype.ChannelDedup) string {
	if d.Shortened {
		return d.Window.String() + ", shorter than declared: older ids are forgotten"
	}
	return d.Window.String()
}
