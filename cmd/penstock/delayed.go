package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (a *app) delayedCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "delayed", Short: "List, send and cancel events that are not due yet"})
	c.AddCommand(a.delayedListCommand(), a.delayedSendCommand(), a.delayedCancelCommand())
	return c
}

func addPendingSelector(c *cobra.Command, s *apitype.PendingSelector) {
	c.Flags().StringVar(&s.Type, "type", "", "only events of this type, or with a prefix such as order.*")
	addTimeFlag(c, &s.Since, "since", "only events accepted after this time")
	addTimeFlag(c, &s.Until, "until", "only events accepted before this time")
}

func (a *app) delayedListCommand() *cobra.Command {
	var filter client.DelayedFilter
	c := &cobra.Command{
		Use:         "list CHANNEL[/EMITTER]",
		Short:       "List delayed events in the order in which they are due",
		Annotations: csvAnnotation(),
		Args:        args(cobra.ExactArgs(1)),
		Long: `List delayed events in the order in which they are due.
Rows are printed as they arrive, so a failure can leave a partial list.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			if filter.Limit < 0 {
				return usageError{fmt.Errorf("--limit %d: must not be negative; 0 means no limit", filter.Limit)}
			}

			t, err := parseTarget(list[0])
			if err != nil {
				return err
			}

			filter.Emitter = t.emitter
			return a.withClient(func(c *client.Client) error { return a.printDelayed(cmd.Context(), c, t.channel, filter) })
		},
	}

	addPendingSelector(c, &filter.PendingSelector)
	c.Flags().IntVarP(&filter.Limit, "limit", "n", 100, "list at most this many events; 0 means no limit")
	return c
}

func (a *app) printDelayed(ctx context.Context, c *client.Client, channel string, filter client.DelayedFilter) error {
	limit := filter.Limit
	filter.Limit = oneMore(limit)
	filter.OnWarnings = a.warn

	truncated, err := printPages(a, a.delayedPrinter(ctx, c), c.DelayedPages(ctx, channel, filter), limit)
	if err != nil {
		return err
	}
	if truncated {
		a.warn([]string{fmt.Sprintf("these are the next %d; use --limit to see more", limit)})
	}
	return nil
}

var delayedColumns = []string{
	"id", "channel", "emitter", "position", "accepted_at", "due_at", "event_id", "event_source", "event_type", "data", "data_base64",
}

func (a *app) delayedPrinter(ctx context.Context, c *client.Client) listPrinter[apitype.DelayedEvent] {
	switch a.output {
	case "json":
		return &listAsJSON[apitype.DelayedEvent]{w: a.stdout, name: "events", alwaysTruncated: true}
	case "csv":
		fetch := &eventFetcher{app: a, client: c}
		return newListAsCSV(fetch, delayedColumns, func(d apitype.DelayedEvent) ([]any, error) {
			e, err := fetch.at(ctx, d.Channel, d.Position)
			if err != nil {
				return nil, err
			}
			return withData(e, d.ID, d.Channel, d.Emitter, d.Position, d.AcceptedAt, d.DueAt, d.EventID, d.EventSource, d.EventType), nil
		})
	}
	return &listAsTable[apitype.DelayedEvent]{app: a, fill: delayedTable, spare: []string{"TYPE"}}
}

func delayedTable(w io.Writer, events []apitype.DelayedEvent) {
	row(w, "ID", "EMITTER", "DUE", "EVENT", "TYPE", "POSITION")
	for _, d := range events {
		row(w, d.ID, d.Channel+"/"+d.Emitter, d.DueAt.UTC().Format(time.RFC3339), d.EventID, d.EventType, d.Position)
	}
}

func (a *app) delayedSendCommand() *cobra.Command {
	var reason string
	c := &cobra.Command{
		Use:   "send (CHANNEL[/EMITTER] EVENT | --id ID)",
		Short: "Send a delayed event now",
		Long: `Send a delayed event now, together with the rest of its batch, and wait for the first attempt. If that fails, the
emitter retries as usual. The channel must have order: none, because the event overtakes earlier ones.`,
		Args: args(cobra.MaximumNArgs(2)),
		RunE: func(cmd *cobra.Command, list []string) error {
			if !cmd.Flags().Changed("timeout") {
				a.timeout = replayTimeout
			}
			return a.withEvent(cmd, list, func(f eventFinder, event eventRef) error {
				id, err := f.delayedID(cmd.Context(), event)
				if err != nil {
					return err
				}
				return a.sendDelayedNow(cmd.Context(), f.client, id, reason)
			})
		},
	}

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return a.withIDFlag(c)
}

func (a *app) sendDelayedNow(ctx context.Context, c *client.Client, id, reason string) error {
	result, err := c.SendDelayed(ctx, id, reason)
	if err != nil {
		return err
	}

	err = a.print(result, func(w io.Writer) {
		row(w, "ID", "STATUS", "DETAIL")
		row(w, result.ID, result.Status, result.Detail)
	})
	if err != nil {
		return err
	}

	switch result.Status {
	case "delivered":
		return nil
	case "unknown":
		return &client.UnknownError{Err: errors.New("the event may have been sent")}
	}
	return errReported
}

func (a *app) delayedCancelCommand() *cobra.Command {
	var flags apitype.CancelSelectedRequest
	c := &cobra.Command{
		Use:   "cancel (CHANNEL[/EMITTER] [EVENT...] | --id ID,...) --reason TEXT",
		Short: "Cancel delayed events permanently",
		Long: `Cancel delayed events at an emitter. The ledger counts them as discarded, and other emitters still receive them.
An event can be cancelled until 3 seconds before it is due. The command exits with 1 if that was too late for any event.

Without event ids, the command counts the matching events and asks for confirmation, or requires --yes in a script.
Events that arrive after it has started are kept. This also works while an emitter is paused or has too many delayed events.`,
		Args: cobra.ArbitraryArgs,
	}
	addPendingSelector(c, &flags.PendingSelector)
	c.Flags().StringVar(&flags.Reason, "reason", "", "reason to record in the audit trail (required)")
	c.Flags().BoolVar(&flags.DryRun, "dry-run", false, "count the selected events without cancelling them")

	c.RunE = func(cmd *cobra.Command, list []string) error {
		if strings.TrimSpace(flags.Reason) == "" && !flags.DryRun {
			return usageError{errors.New("--reason is required for the audit trail")}
		}

		ctx := cmd.Context()
		hasSelectors := flags.PendingSelector != apitype.PendingSelector{} || flags.DryRun
		return a.withEvents(cmd, list, hasSelectors, func(f eventFinder, events []eventRef) error {
			if len(events) == 0 {
				return a.cancelSelected(ctx, f.client, f.within, flags)
			}

			ids, err := findAll(ctx, events, f.delayedID)
			if err != nil {
				return err
			}
			return a.cancelIDs(ctx, f.client, ids, flags.Reason)
		})
	}
	return a.withIDFlag(a.withYesFlag(c))
}

// cancelIDs cancels the events one at a time. If a request fails, it still prints the results so far.
func (a *app) cancelIDs(ctx context.Context, c *client.Client, ids []string, reason string) error {
	var results []apitype.ActionStatus
	var failed error
	for _, id := range ids {
		result, err := c.CancelDelayed(ctx, id, reason)
		if err != nil {
			failed = err
			break
		}
		results = append(results, apitype.ActionStatus{ID: id, Status: result.Status})
		if result.Status == apitype.TooLate {
			failed = errReported
		}
	}
	if len(results) == 0 {
		return failed
	}

	err := a.print(map[string]any{"results": results}, func(w io.Writer) {
		row(w, "ID", "STATUS")
		for _, r := range results {
			row(w, r.ID, r.Status)
		}
	})
	return cmp.Or(failed, err)
}

// cancelResult is one emitter's part of a cancellation by selector.
type cancelResult struct {
	Emitter   string `json:"emitter"`
	Cancelled uint64 `json:"cancelled"` // in a dry run, the selected events
	TooLate   uint64 `json:"too_late"`

	start string // the cursor that covers the events of an earlier count
}

func (a *app) cancelSelected(ctx context.Context, c *client.Client, t target, flags apitype.CancelSelectedRequest) error {
	channel, emitter := t.channel, t.emitter
	names := []string{emitter}
	if emitter == "" {
		var err error
		if names, err = emittersWhere(ctx, c, channel, func(e apitype.LedgerRow) bool { return e.Pending > 0 }); err != nil {
			return err
		}
	}

	// Delayed events are selected by the same rules as dead letters.
	if len(names) == 0 {
		if err := checkSelector(ctx, c, apitype.Selector{Channel: channel, Type: flags.Type, Since: flags.Since, Until: flags.Until}); err != nil {
			return err
		}
	}

	parts := make([]cancelResult, len(names))
	for i, name := range names {
		parts[i].Emitter = name
	}

	if !flags.DryRun {
		if err := a.countAndConfirm(ctx, c, channel, flags, parts); err != nil {
			return err
		}
	}
	failed := a.runCancelPass(ctx, c, channel, flags, parts)

	heading := "CANCELLED"
	if flags.DryRun {
		heading = "SELECTED"
	}
	err := a.print(map[string]any{"channel": channel, "dry_run": flags.DryRun, "emitters": parts}, func(w io.Writer) {
		row(w, "EMITTER", heading, "TOO LATE")
		for _, part := range parts {
			row(w, channel+"/"+part.Emitter, part.Cancelled, part.TooLate)
		}
	})

	if slices.ContainsFunc(parts, func(part cancelResult) bool { return part.TooLate > 0 }) {
		failed = cmp.Or(failed, errReported)
	}
	return cmp.Or(failed, err)
}

// countAndConfirm counts the selected events and asks the operator for confirmation. It sets the cursors in parts, so that
// only the counted events are cancelled.
func (a *app) countAndConfirm(ctx context.Context, c *client.Client, channel string, r apitype.CancelSelectedRequest, parts []cancelResult) error {
	r.DryRun = true
	if err := a.runCancelPass(ctx, c, channel, r, parts); err != nil {
		return err
	}

	var total uint64
	counts := map[string]uint64{}
	for _, part := range parts {
		total += part.Cancelled
		counts[channel+"/"+part.Emitter] = part.Cancelled
	}
	if total == 0 {
		return nil
	}
	return a.confirmCounts(ctx, c, "permanently cancel", counts)
}

// runCancelPass makes one pass over each emitter's events, and stores the counts in parts.
func (a *app) runCancelPass(ctx context.Context, c *client.Client, channel string, r apitype.CancelSelectedRequest, parts []cancelResult) error {
	for i := range parts {
		parts[i].Cancelled = 0
	}

	verb := "cancelled"
	if r.DryRun {
		verb = "counted"
	}

	retry := client.Retry{For: retryTimeout}
	for i := range parts {
		part := &parts[i]
		for r.Cursor = part.start; ; {
			var step apitype.CancelSelectedResult
			err := retry.Do(ctx, func() (err error) {
				step, err = c.CancelSelected(ctx, channel, part.Emitter, r)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s/%s: %w", channel, part.Emitter, err)
			}

			part.Cancelled += step.Cancelled
			part.TooLate += step.TooLate
			part.start = step.Start

			r.Cursor = step.Next
			if r.Cursor == "" {
				break
			}
			a.notef("%s/%s: %s %s so far", sanitize(channel), sanitize(part.Emitter), verb, humanize.Count(part.Cancelled, "event"))
		}
	}
	return nil
}
