package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"strconv"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/humanize"
)

func (a *app) dlqListCommand() *cobra.Command {
	f := client.DeadLetterFilter{Events: true}
	c := &cobra.Command{
		Use:         "list [CHANNEL[/EMITTER]]",
		Short:       "List dead, poison and parked events",
		Annotations: csvAnnotation(),
		Args:        args(cobra.MaximumNArgs(1)),
		Long: `List the selected events. For each emitter, the oldest comes first. A parked batch takes one line.
Output to a file or a pipe is never truncated. --output csv adds the data of each line's event, and
"dlq export --output csv" has a row for every event of a batch.
Rows are printed as they arrive, so a failure can leave a partial list.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			if f.Limit < 0 {
				return usageError{fmt.Errorf("--limit %d: must not be negative; 0 means no limit", f.Limit)}
			}
			t, err := optionalTarget(list)
			if err != nil {
				return err
			}

			f.Channel, f.Emitter = t.channel, t.emitter
			return a.withClient(func(c *client.Client) error { return a.listLetters(cmd.Context(), c, f) })
		},
	}

	addSelector(c, &f.Selector)
	c.Flags().IntVarP(&f.Limit, "limit", "n", 0, "list at most this many lines; 0 means no limit")
	return a.withStaleFlag(c)
}

func (a *app) listLetters(ctx context.Context, c *client.Client, f client.DeadLetterFilter) error {
	limit := f.Limit
	f.Limit = oneMore(limit)

	truncated, err := printPages(a, a.letterPrinter(ctx, c), letterPages(ctx, c, f), limit)
	if err != nil {
		return err
	}
	if truncated {
		a.warn([]string{fmt.Sprintf("--limit %d truncated the list; `penstock dlq` counts all", limit)})
	}
	return nil
}

// letterPages yields the dead letters up to the filter's limit, in at least one page.
func letterPages(ctx context.Context, c *client.Client, f client.DeadLetterFilter) iter.Seq2[[]apitype.DeadLetter, error] {
	return func(yield func([]apitype.DeadLetter, error) bool) {
		for after := ""; ; {
			page, err := retryWhileScanning(ctx, func() (apitype.DeadLetterPage, error) { return c.DeadLetterPage(ctx, f, after) })
			if !yield(page.DeadLetters, err) || err != nil || page.Next == "" {
				return
			}

			after = page.Next
			if f.Limit > 0 {
				if f.Limit -= len(page.DeadLetters); f.Limit <= 0 {
					return
				}
			}
		}
	}
}

func (a *app) letterPrinter(ctx context.Context, c *client.Client) listPrinter[apitype.DeadLetter] {
	switch a.output {
	case "json":
		return &listAsJSON[apitype.DeadLetter]{w: a.stdout, name: "dead_letters"}
	case "csv":
		fetch := &eventFetcher{app: a, client: c}
		return newListAsCSV(fetch, letterColumns, func(d apitype.DeadLetter) ([]any, error) {
			e, err := fetch.at(ctx, d.Channel, d.Position)
			if err != nil {
				return nil, err
			}
			return letterCells(d, e), nil
		})
	}
	return &listAsTable[apitype.DeadLetter]{app: a, fill: letterTable, spare: []string{"OWNER", "CLASS", "ATTEMPTS", "STATUS"}}
}

func letterTable(w io.Writer, letters []apitype.DeadLetter) {
	row(w, "ID", "EMITTER", "POSITION", "STATE", "CLASS", "STATUS", "ATTEMPTS", "AT", "OWNER", "EVENT", "TYPE", "REASON")
	for _, d := range letters {
		row(w, d.ID, d.Channel+"/"+d.Emitter, d.Position, letterState(d), d.Class, statusText(d.Status), d.Attempts+d.Redeliveries, toSeconds(d.DeadLetteredAt), d.Owner,
			d.EventID, d.EventType, d.Reason)
	}
}

var letterColumns = []string{
	"id", "channel", "emitter", "position", "state", "events", "class", "status", "attempts", "failed_at", "reason",
	"event_id", "event_source", "event_type", "data", "data_base64",
}

func letterCells(d apitype.DeadLetter, e *event.Event) []any {
	var status any = ""
	if d.Status != 0 {
		status = d.Status
	}
	return withData(e, d.ID, d.Channel, d.Emitter, d.Position, d.State, cmp.Or(d.Selected, d.Events, 1), d.Class, status,
		d.Attempts+d.Redeliveries, d.DeadLetteredAt, d.Reason, d.EventID, d.EventSource, d.EventType)
}

func letterState(d apitype.DeadLetter) string {
	switch {
	case d.Selected > 0:
		return fmt.Sprintf("%s (%d of %d events)", d.State, d.Selected, d.Events)
	case d.Events > 1:
		return fmt.Sprintf("%s (%d events)", d.State, d.Events)
	}
	return d.State
}

// statusText formats an HTTP status. It returns "-" for an attempt that got no response.
func statusText(status int) string {
	if status == 0 {
		return "-"
	}
	return strconv.Itoa(status)
}

// anyLetter has the fields of an open dead letter and of a resolved one.
type anyLetter struct {
	apitype.DeadLetter
	ResolvedAt string `json:"resolved_at"`
}

func (a *app) dlqShowCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "show (CHANNEL[/EMITTER] EVENT | --id ID)",
		Short: "Show a failed event with its attempts and the destination's responses",
		Args:  args(cobra.MaximumNArgs(2)),
		RunE: func(cmd *cobra.Command, list []string) error {
			return a.withEvent(cmd, list, func(f eventFinder, event eventRef) error {
				id, err := f.letterID(cmd.Context(), event)
				if err != nil {
					return err
				}

				raw, err := f.client.DeadLetter(cmd.Context(), id)
				if err != nil {
					return err
				}
				var d anyLetter
				if err := json.Unmarshal(raw, &d); err != nil {
					return fmt.Errorf("read response: %w", err)
				}
				return a.printPage(raw, d.describe)
			})
		},
	}
	return a.withIDFlag(a.withStaleFlag(c))
}

func (d anyLetter) describe(p *page) {
	p.field("id", d.ID)
	p.field("state", letterState(d.DeadLetter))
	p.field("emitter", d.Channel+"/"+d.Emitter)
	if p.format == "wide" || d.EventID == "" {
		p.field("position", d.Position.String())
	}
	if d.ResolvedAt != "" {
		p.field("resolved", timestampText(d.ResolvedAt))
		return
	}

	p.field("event", d.EventID)
	p.field("source", d.EventSource)
	p.field("type", d.EventType)
	p.field("failed at", timestampText(d.DeadLetteredAt))
	p.field("reason", failureText(d.Class, d.Status, d.Reason))
	p.field("cause", d.Cause)
	p.field("fingerprint", d.Fingerprint)

	// The attempts of a parked event include its replays.
	attempts := fmt.Sprint(d.Attempts)
	if d.Redeliveries > 0 {
		attempts += ", and " + humanize.Count(d.Redeliveries, "failed replay")
	}
	p.field("attempts", attempts)

	subject := "it"
	if d.Events > 1 {
		subject = "a batch of " + humanize.Count(d.Events, "event")
	}
	switch resend := "; to resend " + subject + ", run penstock dlq replay --id " + d.ID; {
	case d.Exhausted:
		p.field("retries", "exhausted"+resend)
	case d.Rejected && d.State != statePoison:
		p.field("retries", "none, because it was rejected"+resend)
	}
	if d.InReplay {
		p.field("replay", "running now")
	}
	if p.format == "wide" {
		p.field("batch", d.BatchID)
	}
	p.field("owner", d.Owner)
	if d.Rebuilt {
		p.field("record", rebuiltRecord)
	}

	for _, f := range d.Failures {
		p.endLine()
		p.field("failure", timestampText(f.At))
		p.field("  error", failureText(f.Class, f.Status, f.Error))
		if f.Response != "" {
			p.field("  response", strconv.Quote(f.Response))
		}
	}
}
