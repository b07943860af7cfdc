package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/tool/drill/volume"
	"penstock/internal/vfs"
)

// The commands in this file run inside a pod, whose image has no shell and no other tools.

// fillLimit is twice the size of the drill's dead-letter claims.
const fillLimit = 2 << 30

func (a *app) drillFsyncCommand() *cobra.Command {
	var limit time.Duration
	c := &cobra.Command{
		Use:   "fsync DIR",
		Short: "Check that fsync works in a directory, and measure it",
		Long: `Append 200 blocks of 4 KiB to a temporary file, sync each one, and read them back.
This cannot detect a disk that confirms fsync before the data is safe. Only a power cut can.`,
		Args: args(cobra.ExactArgs(1)),
		RunE: func(_ *cobra.Command, dirs []string) error {
			latency, err := volume.ProbeFsync(vfs.OS, dirs[0])
			if err != nil {
				return fmt.Errorf("fsync probe: %w", err)
			}

			err = a.print(latency, func(w io.Writer) {
				row(w, "MEDIAN", "P99", "MAX")
				row(w, latency.Median, latency.P99, latency.Max)
			})
			if latency.P99 > limit {
				return fmt.Errorf("fsync is too slow: the 99th percentile is %s, and the limit is %s", latency.P99, limit)
			}
			return err
		},
	}

	c.Flags().DurationVar(&limit, "limit", 100*time.Millisecond, "fail if the 99th percentile is slower")
	return c
}

func (a *app) drillFillCommand() *cobra.Command {
	var undo bool
	c := &cobra.Command{
		Use:    "fill DIR",
		Short:  "Fill a file system of at most 2 GiB",
		Hidden: true,
		Args:   args(cobra.ExactArgs(1)),
		RunE: func(_ *cobra.Command, dirs []string) error {
			if undo {
				return volume.Free(dirs[0])
			}
			return volume.Fill(dirs[0], fillLimit)
		},
	}
	c.Flags().BoolVar(&undo, "undo", false, "free the space again")
	return c
}

// idleCommand keeps a container alive in the chart's maintenance mode.
func (a *app) idleCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "idle",
		Short:  "Wait for SIGTERM",
		Hidden: true,
		Args:   args(cobra.NoArgs),
		Run: func(cmd *cobra.Command, _ []string) {
			ctx, stop := interruptible(cmd.Context())
			defer stop()

			a.notef("maintenance mode: no node is running")
			<-ctx.Done()
		},
	}
}
