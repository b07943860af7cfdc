package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/words"
)

func (a *app) dlqDiscard() *cobra.Command {
	var r apitype.DiscardRequest
	var yes bool
	c := &cobra.Command{
		Use: "discard (ID... | --channel C) --reason TEXT", Short: "Give up dead letters, by id or by the flags that select them",
		Long: `Give up events for good. The ledger then counts them as discarded.

With --channel, the command counts the selected events and asks you first. It touches nothing that fails after that
count. Without a terminal it needs --yes. It discards parked events only with --state parked.`,
		RunE: func(cmd *cobra.Command, ids []string) error {
			switch {
			case len(ids) > 0 && (r.Selector != apitype.Selector{} || r.DryRun):
				return usageError{errors.New("ids go only with --reason; the other flags select events without ids")}
			case len(ids) == 0 && r.Channel == "":
				return usageError{errors.New("a discard needs ids, or --channel")}
			case r.Reason == "" && !r.DryRun:
				return usageError{errors.New("--reason is required for the audit trail")}
			case len(ids) > 0:
				return a.perform(cmd.Context(), discardByID, ids, apitype.ActionRequest{Reason: r.Reason})
			}
			return a.connected(func(c *client.Client) error { return a.discardSelected(cmd.Context(), c, r, yes) })
		},
	}
	addSelector(c, &r.Selector)
	c.Flags().StringVar(&r.Reason, "reason", "", "reason to record in the audit trail (required)")
	c.Flags().BoolVar(&r.DryRun, "dry-run", false, "count the selected events, and discard nothing")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	return c
}

// discarded is one emitter's part of a discard. Selected and Until are those of the count.
type discarded struct {
	Emitter string `json:"emitter"`
	apitype.Discarded
}

func (a *app) discardSelected(ctx context.Context, c *client.Client, r apitype.DiscardRequest, yes bool) error {
	parts, total, err := countDiscard(ctx, c, r)
	if err != nil {
		return err
	}
	var failed error
	if total > 0 && !r.DryRun {
		if !yes {
			if err := a.confirmDiscard(r.Channel, parts, total); err != nil {
				return err
			}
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
		a.warnOf(r.Channel+"/"+d.Emitter, d.Warnings)
		if d.InReplay > 0 && !r.DryRun {
			failed = cmp.Or(failed, errors.New("the events in a replay were not discarded; run the command again when it has ended"))
		}
	}
	return cmp.Or(failed, err)
}

func countDiscard(ctx context.Context, c *client.Client, r apitype.DiscardRequest) (parts []discarded, total uint64, err error) {
	names, err := selectedEmitters(ctx, c, r.Selector)
	if err != nil {
		return nil, 0, err
	}
	parts = []discarded{}
	r.DryRun = true
	for _, r.Emitter = range names {
		count, err := scanning(ctx, func() (apitype.Discarded, error) { return c.DiscardSelected(ctx, r) })
		if err != nil {
			return nil, 0, err
		}
		parts = append(parts, discarded{r.Emitter, count})
		total += count.Selected
	}
	return parts, total, nil
}

func (a *app) confirmDiscard(channel string, parts []discarded, total uint64) error {
	if !isTerminal(a.stdin) || !isTerminal(a.stderr) {
		return usageError{fmt.Errorf("this would discard %s for good; without a terminal, confirm that with --yes", words.Count(total, "event"))}
	}
	for _, d := range parts {
		a.talk("%s/%s: %s", plain(channel), plain(d.Emitter), words.Count(d.Selected, "event"))
	}
	fmt.Fprintf(a.stderr, "Discard %s for good? [y/N] ", words.Count(total, "event"))
	answer, _ := bufio.NewReader(io.LimitReader(a.stdin, 100)).ReadString('\n') // the end of the input means no
	if answer = strings.ToLower(strings.TrimSpace(answer)); answer != "y" && answer != "yes" {
		return errors.New("nothing was discarded; answer y, or use --yes")
	}
	return nil
}

// discardCounted discards what the count has found, and writes the results into parts.
func (a *app) discardCounted(ctx context.Context, c *client.Client, r apitype.DiscardRequest, parts []discarded, total uint64) error {
	bar := a.progress()
	defer bar.end()
	var done uint64
	for i := range parts {
		d := &parts[i]
		r.Emitter = d.Emitter
		r.Until = d.Until
		r.AtMost = d.Selected
		for d.Remaining = d.Selected; d.Remaining > 0; {
			bar.show(done, total, "discarded "+words.Number(done)+" of "+words.Count(total, "event"))
			step, err := scanning(ctx, func() (apitype.Discarded, error) { return c.DiscardSelected(ctx, r) })
			if err == nil && step.Discarded == 0 && step.Remaining >= d.Remaining {
				err = errors.New("the node makes no progress")
			}
			if err != nil {
				return fmt.Errorf("discard at %s/%s: %w (to go on, run the command again with --emitter %[2]s --until %[4]s)", r.Channel, d.Emitter, err, d.Until)
			}
			done += step.Discarded
			d.Discarded.Discarded += step.Discarded
			d.InReplay = step.InReplay
			d.Remaining = step.Remaining
		}
	}
	return nil
}
