package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (a *app) dlqDiscardCommand() *cobra.Command {
	var r apitype.DiscardRequest
	c := &cobra.Command{
		Use:   "discard (CHANNEL[/EMITTER] [EVENT...] | --id ID,...) --reason TEXT",
		Short: "Discard failed or pending events permanently",
		Long: `Discard failed events, so that they are never delivered. The ledger counts them as discarded.

With CHANNEL/EMITTER and event ids, the command also takes waiting events, and single events of a parked batch, while the
emitter is paused. Without a pause, discarding a parked event sends the events behind it, so the command asks for confirmation
if there are any. To discard all events of a key, use "penstock emitter purge" with --event-key.

Without event ids, the command counts the matching events and asks for confirmation, or requires --yes in a script.
Events that fail after the count are kept, and so are parked events unless you pass --state parked.`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, list []string) error {
			if strings.TrimSpace(r.Reason) == "" && !r.DryRun {
				return usageError{errors.New("--reason is required for the audit trail")}
			}

			hasSelectors := r.Selector != apitype.Selector{}
			return a.withEvents(cmd, list, hasSelectors, func(f eventFinder, events []eventRef) error {
				return a.discard(cmd.Context(), f, events, r)
			})
		},
	}

	addSelector(c, &r.Selector)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason to record in the audit trail (required)")
	c.Flags().BoolVar(&r.DryRun, "dry-run", false, "count the selected events without discarding them")
	return a.withIDFlag(a.withYesFlag(c))
}

func (a *app) discard(ctx context.Context, f eventFinder, events []eventRef, r apitype.DiscardRequest) error {
	if len(events) == 0 {
		r.Channel, r.Emitter = f.within.channel, f.within.emitter
		return a.discardSelected(ctx, f.client, r)
	}

	return a.discardEvents(ctx, f, events, apitype.ActionRequest{Reason: r.Reason, DryRun: r.DryRun})
}

// discardResult is the result of a discard for one emitter. Selected and Until come from the initial count.
type discardResult struct {
	Emitter string `json:"emitter"`
	apitype.Discarded
}

func (a *app) discardSelected(ctx context.Context, c *client.Client, r apitype.DiscardRequest) error {
	parts, total, err := countDiscard(ctx, c, r)
	if err != nil {
		return err
	}

	var failed error
	if total > 0 && !r.DryRun {
		counts := map[string]uint64{}
		for _, d := range parts {
			counts[r.Channel+"/"+d.Emitter] = d.Selected
		}

		// The warnings are repeated at the end, but by then it is too late to say no.
		for _, d := range parts {
			if !a.yes {
				a.warnAbout(r.Channel+"/"+d.Emitter, d.Warnings)
			}
		}
		if err := a.confirmCounts(ctx, c, "permanently discard", counts); err != nil {
			return err
		}
		failed = a.discardCounted(ctx, c, r, parts, total)
	}

	err = a.print(map[string]any{"channel": r.Channel, "dry_run": r.DryRun, "emitters": parts}, func(w io.Writer) {
		row(w, "EMITTER", "SELECTED", "DISCARDED", "IN REPLAY")
		for _, d := range parts {
			row(w, r.Channel+"/"+d.Emitter, d.Selected, d.Discarded.Discarded, d.InReplay)
		}
	})

	for _, d := range parts {
		a.warnAbout(r.Channel+"/"+d.Emitter, d.Warnings)
		if d.InReplay > 0 && !r.DryRun {
			failed = cmp.Or(failed, errors.New("the events in a replay were not discarded; run the command again when it has ended"))
		}
	}
	return cmp.Or(failed, err)
}

// countDiscard counts the selected events of each emitter with a dry run.
func countDiscard(ctx context.Context, c *client.Client, r apitype.DiscardRequest) (parts []discardResult, total uint64, err error) {
	names, err := selectedEmitters(ctx, c, r.Selector)
	if err != nil {
		return nil, 0, err
	}

	parts = []discardResult{}
	r.DryRun = true
	for _, r.Emitter = range names {
		count, err := retryWhileScanning(ctx, func() (apitype.Discarded, error) { return c.DiscardSelected(ctx, r) })
		if err != nil {
			return nil, 0, err
		}
		parts = append(parts, discardResult{r.Emitter, count})
		total += count.Selected
	}
	return parts, total, nil
}

// discardCounted discards what the count has found, and writes the results into parts.
func (a *app) discardCounted(ctx context.Context, c *client.Client, r apitype.DiscardRequest, parts []discardResult, total uint64) error {
	bar := a.progress()
	defer bar.end()

	var done uint64
	for i := range parts {
		d := &parts[i]
		r.Emitter = d.Emitter
		r.Until = d.Until

		for d.Remaining = d.Selected; d.Remaining > 0; {
			r.AtMost = d.Selected - d.Discarded.Discarded
			bar.show(done, total, "discarded "+humanize.Number(done)+" of "+humanize.Count(total, "event"))
			step, err := retryWhileScanning(ctx, func() (apitype.Discarded, error) { return c.DiscardSelected(ctx, r) })
			if err == nil && step.Discarded == 0 && step.Remaining >= d.Remaining {
				err = errors.New("the node is making no progress")
			}
			if err != nil {
				return fmt.Errorf("discard at %s/%s: %w (to continue, run the command again for %[1]s/%[2]s with --until %[4]s)", r.Channel, d.Emitter, err, d.Until)
			}

			done += step.Discarded
			d.Discarded.Discarded += step.Discarded
			d.InReplay = step.InReplay
			d.Remaining = step.Remaining
		}
	}
	return nil
}
