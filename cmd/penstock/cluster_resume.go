package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

const noPauseHelp = "do not hold the cluster, but accept and deliver events at once; use this only if the old cluster is gone"

func (a *app) clusterResumeCommand() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "resume",
		Short: "End the hold after a restore or a recovery, so that the cluster accepts and sends events",
		Long: `A restored or recovered cluster is held: it rejects events with a 503, and sends nothing. Before you resume it, make sure
that the old cluster is stopped, apply your files, and repeat the purges, discards, pauses and cancellations that were lost.

Emitters and sources that an operator has paused stay paused. If the cluster is not held, the command changes nothing.
Required role: admin.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(func(c *client.Client) error { return a.resumeCluster(cmd.Context(), c, reason) })
		},
	}

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return a.withYesFlag(c)
}

func (a *app) resumeCluster(ctx context.Context, c *client.Client, reason string) error {
	// The ledgers come first, because that read makes a node that has just started catch up with its log.
	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return err
	}
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return err
	}

	if cluster.Held {
		if err := a.confirm(ctx, c, "accept events again, and send "+humanize.Count(releasedByResume(ledgers), "pending event")); err != nil {
			return err
		}
	}

	// The responding node may be behind, so ask the leader anyway if the operator has already agreed.
	var resumed apitype.Resumed
	if cluster.Held || a.yes {
		if resumed, err = c.ResumeCluster(ctx, reason); err != nil {
			return err
		}
	}

	return a.print(resumed, func(w io.Writer) {
		if !resumed.WasHeld {
			fmt.Fprintln(w, "The cluster is not held, so nothing has changed.")
			return
		}
		fmt.Fprintln(w, "The cluster accepts and sends events again. Next, "+resendStep+".")
	})
}

// releasedByResume counts the pending events of the emitters that only the hold stops.
func releasedByResume(ledgers []apitype.Ledger) (events uint64) {
	for _, ledger := range ledgers {
		for _, e := range ledger.Emitters {
			if !e.Paused {
				events += e.Pending
			}
		}
	}
	return events
}

// noteHold tells the operator that resuming an emitter or a source of the channel has not started it. The resume itself has
// succeeded, so errors are ignored.
func (a *app) noteHold(ctx context.Context, c *client.Client, channel string) {
	// The operator of one channel may read its ledger, but not the cluster's status.
	var held bool
	if ledger, err := c.Ledger(ctx, channel); err == nil && len(ledger.Emitters) > 0 {
		held = ledger.Emitters[0].Held
	} else if cluster, err := c.Cluster(ctx); err == nil {
		held = cluster.Held
	}

	if held {
		a.notef("note: the cluster is still held after a restore or a recovery, so nothing runs until an admin runs `penstock cluster resume`")
	}
}

func describeHold(held bool) string {
	if held {
		return "held: it rejects events and sends nothing until `penstock cluster resume`"
	}
	return "live: it accepts and delivers events at once"
}

const resendStep = "have producers resend the events that were lost, and cancel again what they resend"

// printStepsAfterStart prints what is left to do once a restored or recovered node runs.
func printStepsAfterStart(w io.Writer, held bool) {
	steps := []string{"apply your channel files", "repeat the purges, discards, pauses and cancellations that were lost"}
	if held {
		steps = append(steps, "make sure that the old cluster is stopped, and run `penstock cluster resume`")
	}

	for _, step := range append(steps, resendStep) {
		row(w, "then:", step)
	}
	row(w, "see:", `"After a restore" in docs/operate/recover.md`)
}
