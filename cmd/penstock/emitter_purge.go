package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (a *app) emitterPurgeCommand() *cobra.Command {
	var flags apitype.PurgeRequest
	c := a.singleEmitterCommand("purge", "Discard an emitter's pending events permanently",
		`Discard an emitter's pending events, whether they are waiting, retrying, parked, leased or delayed. The ledger counts them
as discarded. Other emitters and jobs are left alone. The purge first waits a few seconds for running attempts,
and says how many events may have arrived because theirs took longer.

The command counts the events and asks for confirmation, or requires --yes in a script. Events that arrive after the count
are kept. To select events with --event-key, --type, --since or --until, pause the emitter first. Only --event-key also
takes dead letters and invalid events.

A batch that may have been sent is discarded whole or not at all, unless it is parked. The command exits with 1 if matching
events remain for that reason, which can happen only if batch.events is above 1.`,
		func(ctx context.Context, c *client.Client, channel, name string) error {
			return a.purge(ctx, c, target{channel, name}, flags)
		})

	addPendingSelector(c, &flags.PendingSelector)
	c.Flags().StringVar(&flags.Key, "event-key", "", "only this order key, including its dead letters")
	c.Flags().StringVar(&flags.Reason, "reason", "", "reason to record in the audit trail (required)")
	c.Flags().BoolVar(&flags.DryRun, "dry-run", false, "count the selected events without discarding them")
	return a.withYesFlag(c)
}

// purge counts the selected events, asks, and then discards those that it has counted.
func (a *app) purge(ctx context.Context, c *client.Client, t target, r apitype.PurgeRequest) error {
	if strings.TrimSpace(r.Reason) == "" && !r.DryRun {
		return usageError{errors.New("--reason is required, because a purge discards events")}
	}

	count := r
	count.DryRun = true
	counted, err := a.runPurgePass(ctx, c, t, count)
	if err != nil {
		return err
	}
	if r.DryRun || counted.Discarded == 0 {
		return a.printPurged(t, r, counted)
	}

	// The node checks this too, but only after the operator has answered the question.
	if r.PendingSelector != (apitype.PendingSelector{}) {
		if e, err := c.Emitter(ctx, t.channel, t.emitter); err == nil && !e.Ledger.Stopped() {
			return fmt.Errorf("a purge with a selection needs a paused emitter; run `penstock emitter pause %s` first", t)
		}
	}
	if err := a.confirmCounts(ctx, c, "permanently discard", map[string]uint64{t.String(): counted.Discarded}); err != nil {
		return err
	}

	r.Cursor = counted.Start
	purged, err := a.runPurgePass(ctx, c, t, r)
	if err != nil && purged.Discarded > 0 {
		return fmt.Errorf("purge %s, after discarding at least %s: %w", t, humanize.Count(purged.Discarded, "event"), err)
	}
	if err != nil {
		return err
	}
	return a.printPurged(t, r, purged)
}

// runPurgePass takes all steps of a purge or its dry run, and returns the last result with the counts of all.
func (a *app) runPurgePass(ctx context.Context, c *client.Client, t target, r apitype.PurgeRequest) (total apitype.Purged, _ error) {
	verb := "discarded"
	if r.DryRun {
		verb = "counted"
	}

	retry := client.Retry{For: retryTimeout}
	for {
		var step apitype.Purged
		err := retry.Do(ctx, func() (err error) {
			step, err = c.Purge(ctx, t.channel, t.emitter, r)
			return err
		})
		if err != nil {
			return total, err
		}

		total = addPurged(total, step)
		if step.Next == "" {
			return total, nil
		}

		r.Cursor = step.Next
		a.notef("%s: %s %s so far", sanitize(t.String()), verb, humanize.Count(total.Discarded, "event"))
	}
}

// addPurged returns the result of a later step, with the counts and the warnings of the earlier ones.
func addPurged(earlier, step apitype.Purged) apitype.Purged {
	step.Discarded += earlier.Discarded
	step.Kept += earlier.Kept

	added := slices.DeleteFunc(step.Warnings, func(text string) bool { return slices.Contains(earlier.Warnings, text) })
	step.Warnings = append(earlier.Warnings, added...)
	return step
}

// printPurged reports the result of r. It fails if a real purge has left matching events.
func (a *app) printPurged(t target, r apitype.PurgeRequest, purged apitype.Purged) error {
	discarded, kept := "discarded", "kept"
	if r.DryRun {
		discarded, kept = "would discard", "would keep"
	}

	err := a.printPage(purged, func(p *page) {
		p.line(bold, fmt.Sprintf("%s: %s %s", t, discarded, humanize.Count(purged.Discarded, "event")))
		if r.Key != "" && purged.Discarded+purged.Kept == 0 {
			p.paragraph("", "No unfinished event of this emitter matches. If you expected some, check the key's spelling with `penstock search`.")
		}
		if purged.Kept > 0 {
			p.line(red, fmt.Sprintf("%s: %s %s, still pending", t, kept, humanize.Count(purged.Kept, "matching event")))
			p.paragraph("", whyKept(r.PendingSelector))
		}
	})
	a.warn(purged.Warnings)

	if purged.Kept > 0 && !r.DryRun {
		return cmp.Or(err, errReported)
	}
	return err
}

// whyKept explains why a purge leaves matching events, and what to do about them.
func whyKept(s apitype.PendingSelector) string {
	switch {
	case s == apitype.PendingSelector{}:
		return "The last batch also has events that arrived after the count, and may have been sent. " +
			"To drop all of it, along with every event that has arrived since, pause the emitter and purge again."
	case s.Key != "":
		return "If you are erasing a person's data, leave the emitter paused, " +
			"and see \"If the purge keeps an event\" in docs/operate/personal-data.md."
	}
	return "A batch that may have been sent can't change its contents, so it stays whole if it also has other events, unless it is parked. " +
		"Leave the emitter paused, and see \"If the purge keeps some events\" in docs/operate/troubleshooting.md."
}
