package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"penstock/client/apitype"
)

func (a *app) offsetsReleaseCommand() *cobra.Command {
	var request apitype.OffsetReleaseRequest
	var partition string
	c := &cobra.Command{
		Use:   "release CHANNEL",
		Short: "Let a producer's offset move again after a restore or a recovery",
		Long: `After a restore or a recovery, a producer's offset only moves with a request that continues it. Penstock can't
tell that for an offset that doesn't count events, so release such an offset once its producer has resumed from it.

The offset then follows the producer's next request, even if that skips events which were lost.`,
		Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, names []string) error {
			if request.Source == "" {
				return usageError{errors.New("--source is required")}
			}
			if cmd.Flags().Changed("partition") {
				request.Partition = &partition
			}

			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			res, err := c.ReleaseOffsets(cmd.Context(), names[0], request)
			if err != nil {
				return err
			}
			return a.print(res, func(w io.Writer) { fmt.Fprintf(w, "offsets released: %d\n", res.Released) })
		},
	}

	c.Flags().StringVar(&request.Source, "source", "", "source under which the producer commits its offset (required)")
	c.Flags().StringVar(&partition, "partition", "", "release only this partition, instead of all present and future ones")
	c.Flags().StringVar(&request.Reason, "reason", "", "reason to record in the audit trail")
	return c
}
