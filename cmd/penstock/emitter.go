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

func (a *app) emitterCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "emitter", Short: "Inspect, test, retry and pause emitters, including queues"})
	paused := toggle{
		kind: "emitter",
		name: "paused",
		done: "done",
		on:   (*client.Client).PauseEmitter,
		off:  (*client.Client).ResumeEmitter,
		all:  emitterNames,
	}

	c.AddCommand(
		a.emitterListCommand(),
		a.emitterShowCommand(),
		a.emitterTestCommand(),
		a.emitterRetryCommand(),
		a.emitterMoveCommand(),
		a.emitterPurgeCommand(),
		a.toggleCommand(paused, "pause", "Pause one or all of a channel's emitters; their events stay pending", true),
		a.toggleCommand(paused, "resume", "Resume one or all of a channel's emitters", false),
	)
	return c
}

func emitterNames(ctx context.Context, c *client.Client, channel string) ([]string, error) {
	return emittersWhere(ctx, c, channel, func(apitype.LedgerRow) bool { return true })
}

// emittersWhere returns the names of the channel's emitters whose ledger row satisfies match. It skips removed emitters.
func emittersWhere(ctx context.Context, c *client.Client, channel string, match func(apitype.LedgerRow) bool) ([]string, error) {
	l, err := c.Ledger(ctx, channel)
	names := []string{}
	for _, e := range l.Emitters {
		if !e.Removed && match(e) {
			names = append(names, e.Emitter)
		}
	}
	return names, err
}

// singleEmitterCommand builds a command for one emitter.
func (a *app) singleEmitterCommand(verb, short, long string, do func(ctx context.Context, c *client.Client, channel, name string) error) *cobra.Command {
	return &cobra.Command{
		Use:   verb + " CHANNEL/EMITTER",
		Short: short,
		Long:  long,
		Args:  args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			t, err := parseEmitter(list[0])
			if err != nil {
				return err
			}
			return a.withClient(func(c *client.Client) error { return do(cmd.Context(), c, t.channel, t.emitter) })
		},
	}
}

func (a *app) emitterListCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "list [CHANNEL[/EMITTER]]",
		Short: "List the emitters with their state and backlog",
		Args:  args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			t, err := optionalTarget(list)
			if err != nil {
				return err
			}

			return a.withClient(func(c *client.Client) error {
				all, err := c.Emitters(cmd.Context(), t.channel)
				if err != nil {
					return err
				}

				all.Emitters = slices.DeleteFunc(all.Emitters, func(e apitype.Emitter) bool { return !t.includes(e.Channel, e.Name) })
				if t.emitter != "" && len(all.Emitters) == 0 {
					return t.noSuchEmitter()
				}

				if len(all.Silent) > 0 {
					defer a.warn([]string{"no response from " + strings.Join(all.Silent, ", ") + ", so the state of their emitters is unknown"})
				}
				return a.printPage(all, func(p *page) { p.emitters(all.Emitters, time.Now()) })
			})
		},
	}
}

func (a *app) emitterShowCommand() *cobra.Command {
	return a.singleEmitterCommand("show", "Show an emitter's state, its last failure and what it waits for", "",
		func(ctx context.Context, c *client.Client, channel, name string) error {
			e, err := c.Emitter(ctx, channel, name)
			if err != nil {
				return err
			}
			return a.printPage(e, func(p *page) {
				p.emitter(e.Emitter)
				p.attempts(e.RecentAttempts)
				p.findings(e.Findings)
			})
		})
}

func (p *page) emitter(e apitype.Emitter) {
	p.put(bold, e.Channel+"/"+e.Name+": ")
	p.line(tints[e.State], e.State)

	l := e.Ledger
	p.field("detail", e.Detail)
	p.field("since", timeText(e.Since))
	p.field("destination", strings.TrimSpace(e.Kind+" "+e.Destination))
	p.field("owner", l.Owner)

	rate := humanize.Rate(e.Recent.Delivered) + " a second"
	if e.Recent.Unknown {
		rate = "at an unknown rate"
	}
	p.field("delivered", humanize.Number(l.Delivered)+" in all, "+rate)
	if l.Moved > 0 {
		p.field("moved", humanize.Number(l.Moved)+" of those went to another queue, by a redrive or a move task")
	}

	if q := e.Queue; q != nil {
		p.field("pending", fmt.Sprintf("%s; %s waiting, %s leased, %s delayed", humanize.Number(l.Pending), humanize.Number(q.Waiting), humanize.Number(q.Leased), humanize.Number(q.Delayed)))
		p.field("last receive", timeText(q.LastReceive))
	} else {
		p.field("pending", fmt.Sprintf("%s; %s running, %s retrying", humanize.Number(l.Pending), humanize.Count(e.InFlight, "attempt"), humanize.Number(e.Retrying)))
	}
	if e.Delayed > 0 && e.Queue == nil {
		rest := fmt.Sprintf("the other %s are due", humanize.Number(l.Pending-e.Delayed))
		if e.Unread > 0 {
			rest = fmt.Sprintf("%s are due, and %s have not been read yet", humanize.Number(l.Pending-e.Delayed-e.Unread), humanize.Number(e.Unread))
		}
		p.field("delayed", humanize.Number(e.Delayed)+" of those; "+rest)
	}

	p.field("oldest", timeText(e.OldestPending))
	if b := e.Backlog; b != nil && b.Bytes > 0 {
		p.field("backlog", humanize.Bytes(b.Bytes)+" of "+humanize.Bytes(b.LimitBytes))
	}
	if e.ParkedKeys > 0 {
		p.field("parked", humanize.Count(l.Parked, "event")+" of "+humanize.Count(e.ParkedKeys, "key"))
	}
	p.field("dead letters", fmt.Sprintf("%s, and %s", humanize.Number(l.Dead), humanize.Count(l.Poison, "poison event")))

	if mean := e.Recent.ResponseSeconds; mean > 0 {
		p.field("response time", time.Duration(mean*float64(time.Second)).Round(100*time.Microsecond).String()+", the mean of the last 15 seconds")
	}
	p.field("last success", timeText(e.LastSuccess))
	if f := e.LastFailure; f != nil {
		p.field("last failure", timestampText(f.At))
		p.field("  error", failureText(f.Class, f.Status, f.Error))
		p.field("  response", quoted(f.Response))
	}
	p.field("next attempt", timeText(e.NextAttempt))
	if e.Pace > 0 {
		p.field("pace", humanize.Rate(e.Pace)+" requests a second")
	}
}

func (a *app) emitterTestCommand() *cobra.Command {
	var reason, dataFile, eventType string
	c := a.singleEmitterCommand("test", "Try an emitter's destination once, and print the response",
		`Send a test request to a webhook, or check another kind of destination without writing to it.
The test runs on the node that owns the emitter. It appears in the audit trail, but not in the ledger.
The exit code is 1 if the test fails.

Most transforms fail on the built-in test event, so pass your own with --data. Because the destination may act on
that data, the flag also requires the producer role.`,
		func(ctx context.Context, c *client.Client, channel, name string) error {
			sample, err := a.readSample(dataFile, eventType)
			if err != nil {
				return err
			}

			t, err := c.TestEmitterWith(ctx, channel, name, apitype.EmitterTestRequest{Reason: reason, Sample: sample})
			if err != nil {
				return err
			}

			if t.Skipped {
				return a.printPage(t, func(p *page) {
					p.line(yellow, channel+"/"+name+" was not tested")
					p.paragraph("", "There is nothing to test: "+t.Detail+". See: penstock emitter show "+channel+"/"+name)
				})
			}

			var failed error
			colour, verb := green, "passed"
			if !t.OK {
				colour, verb = red, "failed"
				failed = errReported
			}

			return cmp.Or(a.printPage(t, func(p *page) {
				p.line(colour, channel+"/"+name+" "+verb+" the test")
				p.field("sign-in", t.SignIn)
				p.field("result", t.Detail)
				if t.Response != "" {
					// Show everything that the node has kept, because a failure may be reported anywhere in it.
					p.field("response", humanize.Quote(t.Response, len(t.Response)))
				}
				p.field("event", t.EventID)
				p.field("took", fmt.Sprintf("%s, from %s", t.Took, t.Node))
				if t.OK && t.EventID != "" {
					p.paragraph("", "The destination may still reject events of other types. See: penstock emitter show "+channel+"/"+name)
				}
			}), failed)
		})

	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	c.Flags().StringVar(&dataFile, "data", "", "`file` with the JSON data of the test's event (- is standard input)")
	c.Flags().StringVar(&eventType, "type", "", "with --data: the event's type, in place of penstock.test")
	return c
}

// readSample builds the test event from --data and --type. It returns nil if there is no file.
func (a *app) readSample(file, eventType string) (*apitype.Sample, error) {
	if file == "" && eventType != "" {
		return nil, usageError{errors.New("--type needs --data")}
	}
	if file == "" {
		return nil, nil
	}

	in, closeInput, err := a.openInput(file)
	if err != nil {
		return nil, err
	}
	defer closeInput()

	data, err := in.Value()
	if err != nil {
		return nil, fmt.Errorf("--data: want one JSON value: %w", err)
	}
	return &apitype.Sample{Type: eventType, Data: data}, nil
}

// emitters adds the table that status, top and "emitter list" share.
func (p *page) emitters(all []apitype.Emitter, now time.Time) {
	p.table(func(w io.Writer) {
		row(w, "EMITTER", "STATE", "KIND", "OWNER", "DELIVERED/S", "PENDING", "OLDEST", "PARKED", "DEAD", "POISON", "DETAIL")
		for _, e := range all {
			l := e.Ledger
			oldest := ""
			if !e.OldestPending.IsZero() {
				oldest = humanize.Duration(now.Sub(e.OldestPending))
			}
			rate := humanize.Rate(e.Recent.Delivered)
			if e.Recent.Unknown {
				rate = "unknown"
			}
			row(w, e.Channel+"/"+e.Name, e.State, e.Kind, l.Owner, rate, humanize.Number(l.Pending), oldest,
				humanize.Number(l.Parked), humanize.Number(l.Dead), humanize.Number(l.Poison), e.Detail)
		}
	}, "KIND", "OWNER")
}
