package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

func (a *app) ledgerCommand() *cobra.Command {
	var repeat bool
	c := &cobra.Command{
		Use:   "ledger [CHANNEL[/EMITTER]]",
		Short: "Count the events of each emitter by delivery state",
		Long: `Show the ledger of each emitter: accepted = delivered + filtered + dead + poison + discarded + lost + pending.
Pending includes parked events, which were rejected or ran out of retries, and block later events with the same key.
The exit code is 1 if a ledger does not balance.`,
		Args: args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			t, err := optionalTarget(list)
			if err != nil {
				return err
			}

			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			show := func(ctx context.Context) error { return a.showLedgers(ctx, c, t) }
			if repeat {
				return a.watch(cmd.Context(), show)
			}
			return show(cmd.Context())
		},
	}

	c.Flags().BoolVarP(&repeat, "watch", "w", false, "print the ledger again every two seconds")
	return a.withStaleFlag(c)
}

// showLedgers prints the target's ledgers.
func (a *app) showLedgers(ctx context.Context, c *client.Client, t target) error {
	if t.channel == "" {
		all, err := c.Ledgers(ctx)
		if err != nil {
			return err
		}
		return a.printLedgers(all)
	}

	one, err := c.Ledger(ctx, t.channel)
	if err != nil {
		return err
	}

	one.Emitters = slices.DeleteFunc(one.Emitters, func(e apitype.LedgerRow) bool { return !t.includes(t.channel, e.Emitter) })
	if t.emitter != "" && len(one.Emitters) == 0 {
		return t.noSuchEmitter()
	}
	return a.printLedgers([]apitype.Ledger{one})
}

func (a *app) printLedgers(ledgers []apitype.Ledger) error {
	err := a.print(map[string]any{"ledgers": ledgers}, fitted(a.output, func(w io.Writer) { ledgerTable(w, ledgers) }, "BALANCED"))
	if err != nil {
		return err
	}

	balanced := true
	for _, l := range ledgers {
		balanced = balanced && l.Balanced
		for _, e := range l.Emitters {
			balanced = balanced && isBalanced(e)
			if e.Moved > 0 && a.output != "json" {
				a.warnAbout(l.Channel+"/"+e.Emitter, []string{"DELIVERED includes " + humanize.Count(e.Moved, "event") + " that a redrive or a move task has moved to another queue"})
			}
			if e.Parked > 0 && a.output != "json" {
				a.warnAbout(l.Channel+"/"+e.Emitter, []string{"parked events block their keys; see why with: penstock dlq " + l.Channel})
			}
		}
	}

	if !balanced {
		a.notef("penstock: a ledger does not balance")
		return errReported
	}
	return nil
}

func ledgerTable(w io.Writer, ledgers []apitype.Ledger) {
	row(w, "CHANNEL", "EMITTER", "OWNER", "ACCEPTED", "DELIVERED", "FILTERED", "DEAD", "POISON", "DISCARDED", "LOST", "PENDING", "PARKED", "BALANCED")
	for _, l := range ledgers {
		if len(l.Emitters) == 0 {
			row(w, l.Channel, "", "", l.Accepted, "", "", "", "", "", "", "", "", yesNo(l.Balanced))
		}
		for _, e := range l.Emitters {
			owner := e.Owner
			switch {
			case e.Removed:
				owner = "(removed)"
			case e.Paused:
				owner += " (paused)"
			case e.Held:
				owner += " (held)"
			case e.Draining:
				owner += " (draining)"
			}
			row(w, l.Channel, e.Emitter, owner, e.Accepted, e.Delivered, e.Filtered, e.Dead, e.Poison, e.Discarded, e.Lost, e.Pending, e.Parked, yesNo(isBalanced(e)))
		}
	}
}

// isBalanced reports whether a ledger row adds up. It recomputes the sum instead of relying only on the node's own check.
func isBalanced(e apitype.LedgerRow) bool { return e.Balanced && e.Accepted == e.Sum() }

func (a *app) explainCommand() *cobra.Command {
	var o client.ExplainOptions
	c := &cobra.Command{
		Use:   "explain [CHANNEL[/EMITTER]] EVENT",
		Short: "Show what happened to an event, and what happens next",
		Long: `Show an event's state and attempts at each emitter. EVENT is the id that its producer gave it, its webhook-id, its SQS
message id or its position. If you name the channel, the search for an old event is faster.`,
		Args: args(cobra.RangeArgs(1, 2)),
		RunE: func(cmd *cobra.Command, list []string) error {
			last := len(list) - 1
			t, err := optionalTarget(list[:last])
			if err != nil {
				return err
			}
			return a.withClient(func(c *client.Client) error { return a.explain(cmd.Context(), c, t, list[last], o) })
		},
	}

	c.Flags().StringVar(&o.Source, "source", "", "only events with this source attribute")
	addTimeFlag(c, &o.Until, "until", "search backwards from this time")
	return a.withStaleFlag(c)
}

func (a *app) explain(ctx context.Context, c *client.Client, t target, id string, o client.ExplainOptions) error {
	if err := t.check(ctx, c); err != nil {
		return err
	}

	o.Channel = t.channel
	x, err := a.explainAnyAge(ctx, c, id, o)
	if p, ok := client.AsProblem(err); ok && p.Kind() == apitype.KindNotFound {
		return fmt.Errorf("%w\nTo look for it in the events' data, run: penstock search --word %s", err, humanize.Shell(id))
	}
	if err != nil {
		return err
	}

	for i, e := range x.Events {
		x.Events[i].Deliveries = slices.DeleteFunc(e.Deliveries, func(d apitype.Delivery) bool { return !t.includes(e.Channel, d.Emitter) })
	}

	return a.print(x, func(w io.Writer) {
		for i, e := range x.Events {
			if i > 0 {
				row(w)
			}
			explainEvent(w, e, a.output == "wide", len(x.Events) > 1)
		}
		if x.Incomplete {
			row(w, "incomplete:", "only part of the log was searched, so other events may have this id")
		}
	})
}

// explainEvent prints one event. If others share its id, only the position tells them apart.
func explainEvent(w io.Writer, e apitype.ExplainedEvent, wide, sharesID bool) {
	row(w, "event:", e.ID)
	if e.WebhookID != "" {
		row(w, "webhook-id:", e.WebhookID)
	}
	row(w, "source:", e.Source)
	row(w, "channel:", e.Channel)
	if wide || sharesID {
		row(w, "position:", e.Position)
	}
	row(w, "accepted at:", toSeconds(e.AcceptedAt))
	if e.TraceSampled {
		row(w, "trace:", e.TraceID)
	} else if e.TraceID != "" {
		row(w, "trace:", e.TraceID+" (not sampled)")
	}

	full, folded := humanize.FoldDeliveries(e.Deliveries)
	if wide {
		full, folded = e.Deliveries, nil
	}

	for _, d := range full {
		row(w)
		printDelivery(w, d, wide)
	}
	for _, group := range folded {
		row(w)
		printDeliveryGroup(w, e.Channel, group)
	}
}

// printDeliveryGroup summarizes uneventful deliveries. It keeps a line for each response, because even a successful one may
// show that the event went to the wrong place.
func printDeliveryGroup(w io.Writer, channel string, group humanize.DeliveryGroup) {
	row(w, group.State+":", fmt.Sprintf("at %d emitters; for details, name one as %s/EMITTER, or add -o wide", len(group.Deliveries), channel))
	if group.State != "delivered" {
		return
	}

	for _, d := range group.Deliveries {
		result := d.State
		if last := d.LastAttempt(); last.Result == apitype.AttemptDelivered {
			result = last.At.Format(attemptTimeLayout) + ": " + attemptResult(last)
		}
		row(w, "  "+d.Emitter+":", result)
	}
}

const rebuiltRecord = "rebuilt from the log; earlier responses were lost, or are on a node that has yet to hand them over"

// printDelivery prints what happened to an event at one emitter.
func printDelivery(w io.Writer, d apitype.Delivery, wide bool) {
	row(w, "emitter:", d.Emitter)
	row(w, "  state:", d.State)
	row(w, "  next:", d.Next)
	if d.NextAttempt != "" {
		row(w, "  next attempt:", toSeconds(d.NextAttempt)+timeLeftText(d.NextAttempt))
	}
	row(w, "  attempts:", d.Attempts)
	printAttempts(w, d)
	if d.Rebuilt {
		row(w, "  record:", rebuiltRecord)
	}
	if d.Reason != "" {
		row(w, "  reason:", d.Reason)
	}
	printWaiting(w, d)
	if d.DeadLetterID != "" && d.State != "pending" {
		row(w, "  dead letter:", d.DeadLetterID)
	}
	if wide {
		row(w, "  batch:", d.BatchID)
		row(w, "  owner:", fmt.Sprintf("%s, epoch %d", d.Owner, d.Epoch))
	}
}

// printWaiting prints what blocks a pending delivery, and the command that unblocks it.
func printWaiting(w io.Writer, d apitype.Delivery) {
	response, id, events := d.LastAttempt().Response, d.DeadLetterID, d.StuckEvents
	if b := d.WaitsFor; b != nil {
		response, id, events = b.LastResponse, b.DeadLetterID, b.StuckEvents
		row(w, "  waits for:", fmt.Sprintf("event %q, attempts: %d", b.EventID, b.Attempts))
		if b.LastReason != "" {
			row(w, "  its last failure:", b.LastReason)
		}
	}

	if response != "" {
		row(w, "  last response:", fmt.Sprintf("%q", response))
	}
	if id != "" && d.State == "pending" {
		remedy := "penstock dlq replay --id " + id + ", or dlq discard"
		if events > 1 {
			remedy += "; both act on a batch of " + humanize.Count(events, "event")
		}
		row(w, "  to free the key:", remedy)
	}
}

// timeLeftText formats the time remaining until stamp as a suffix, such as " (in 5s)".
func timeLeftText(stamp string) string {
	t, err := time.Parse(time.RFC3339Nano, stamp)
	if err != nil {
		return ""
	}

	if time.Until(t) <= 0 {
		return " (overdue)"
	}
	return " (in " + time.Until(t).Round(time.Second).String() + ")"
}
