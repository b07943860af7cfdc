package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/words"
)

func (a *app) emitterCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "emitter", Short: "Show, test, retry, pause and resume emitters, and move and purge queues"})
	paused := flagOf{kind: "emitter", name: "paused", done: "done", set: (*client.Client).PauseEmitter, all: emitterNames}
	c.AddCommand(a.emitterList(), a.emitterShow(), a.emitterTest(), a.emitterRetry(), a.emitterMove(), a.emitterPurge(),
		paused.command(a, "pause", "Pause an emitter, or all of a channel; their deliveries stay pending", true),
		paused.command(a, "resume", "Resume a paused emitter, or all of a channel", false))
	return c
}

func emitterNames(ctx context.Context, c *client.Client, channel string) ([]string, error) {
	return emittersWhere(ctx, c, channel, func(apitype.LedgerRow) bool { return true })
}

// emittersWhere names the emitters of a channel whose ledger passes a test.
func emittersWhere(ctx context.Context, c *client.Client, channel string, test func(apitype.LedgerRow) bool) ([]string, error) {
	l, err := c.Ledger(ctx, channel)
	names := []string{}
	for _, e := range l.Emitters {
		if !e.Removed && test(e) {
			names = append(names, e.Emitter)
		}
	}
	return names, err
}

// emitterVerb builds a command for one emitter.
func (a *app) emitterVerb(verb, short, long string, do func(ctx context.Context, c *client.Client, channel, name string) error) *cobra.Command {
	return &cobra.Command{
		Use: verb + " CHANNEL/EMITTER", Short: short, Long: long, Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			channel, name, _ := strings.Cut(list[0], "/")
			if channel == "" || name == "" {
				return usageError{fmt.Errorf("%q: want CHANNEL/EMITTER, as `penstock emitter list` prints it", list[0])}
			}
			return a.connected(func(c *client.Client) error { return do(cmd.Context(), c, channel, name) })
		},
	}
}

func (a *app) emitterList() *cobra.Command {
	return &cobra.Command{
		Use: "list [CHANNEL]", Short: "List the emitters with their state and backlog", Args: args(cobra.MaximumNArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			return a.connected(func(c *client.Client) error {
				all, err := c.Emitters(cmd.Context(), cmp.Or(list...))
				if err != nil {
					return err
				}
				if len(all.Silent) > 0 {
					defer a.warn([]string{"no response from " + strings.Join(all.Silent, ", ") + ", so the state of their emitters is unknown"})
				}
				return a.present(all, func(p *page) { p.emitters(all.Emitters, time.Now()) })
			})
		},
	}
}

func (a *app) emitterShow() *cobra.Command {
	return a.emitterVerb("show", "Show an emitter's state, its last failure and what it waits for", "",
		func(ctx context.Context, c *client.Client, channel, name string) error {
			e, err := c.Emitter(ctx, channel, name)
			if err != nil {
				return err
			}
			return a.present(e, func(p *page) {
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
	p.field("since", when(e.Since))
	p.field("destination", strings.TrimSpace(e.Kind+" "+e.Destination))
	p.field("owner", l.Owner)
	p.field("delivered", fmt.Sprintf("%s in all, %s a second", words.Number(l.Delivered), words.Rate(e.Recent.Delivered)))
	if l.Moved > 0 {
		p.field("moved", words.Number(l.Moved)+" of those went to another queue, by a redrive or a move task")
	}
	if q := e.Queue; q != nil {
		p.field("pending", fmt.Sprintf("%s; %s waiting, %s leased, %s delayed", words.Number(l.Pending), words.Number(q.Waiting), words.Number(q.Leased), words.Number(q.Delayed)))
		p.field("last receive", when(q.LastReceive))
	} else {
		p.field("pending", fmt.Sprintf("%s; %s running, %s waiting", words.Number(l.Pending), words.Count(e.InFlight, "attempt"), words.Number(e.Retrying)))
	}
	if e.Delayed > 0 && e.Queue == nil {
		p.field("delayed", fmt.Sprintf("%s of those; the other %s are due", words.Number(e.Delayed), words.Number(l.Pending-e.Delayed)))
	}
	p.field("oldest", when(e.OldestPending))
	if b := e.Backlog; b != nil && b.Bytes > 0 {
		p.field("backlog", words.Bytes(b.Bytes)+" of "+words.Bytes(b.LimitBytes))
	}
	if e.ParkedKeys > 0 {
		p.field("parked", words.Count(l.Parked, "event")+" of "+words.Count(e.ParkedKeys, "key"))
	}
	p.field("dead letters", fmt.Sprintf("%s, and %s", words.Number(l.Dead), words.Count(l.Poison, "poison event")))
	if mean := e.Recent.ResponseSeconds; mean > 0 {
		p.field("response time", time.Duration(mean*float64(time.Second)).Round(100*time.Microsecond).String()+", the mean of the last 15 seconds")
	}
	p.field("last success", when(e.LastSuccess))
	if f := e.LastFailure; f != nil {
		p.field("last failure", whenText(f.At))
		p.field("  error", failureText(f.Class, f.Status, f.Error))
		p.field("  response", quoted(f.Response))
	}
	p.field("next attempt", when(e.NextAttempt))
	if e.Pace > 0 {
		p.field("pace", words.Rate(e.Pace)+" requests a second")
	}
}

func (a *app) emitterTest() *cobra.Command {
	var reason, dataFile, eventType string
	c := a.emitterVerb("test", "Try an emitter's destination once, and print the response",
		`Send one request that is marked as a test to a webhook. For other kinds, make a check that writes nothing.
The emitter's owner does this, with its network and its secrets. The test is audited, and changes no ledger.
The exit code is 1 if the test fails.

The fixed event fails most transforms. With --data, the request has that JSON instead, and the destination may act on
it. That needs the role producer as well.`,
		func(ctx context.Context, c *client.Client, channel, name string) error {
			sample, err := a.readSample(dataFile, eventType)
			if err != nil {
				return err
			}
			t, err := c.TestEmitterWith(ctx, channel, name, apitype.EmitterTestRequest{Reason: reason, Sample: sample})
			if err != nil {
				return err
			}
			colour, verdict, failed := green, "passed", error(nil)
			if !t.OK {
				colour, verdict, failed = red, "failed", errReported
			}
			if t.Skipped {
				return a.present(t, func(p *page) {
					p.line(yellow, channel+"/"+name+" was not tested")
					p.say("", "There is nothing to test: "+t.Detail+". See: penstock emitter show "+channel+"/"+name)
				})
			}
			return cmp.Or(a.present(t, func(p *page) {
				p.line(colour, channel+"/"+name+" "+verdict+" the test")
				p.field("sign-in", t.SignIn)
				p.field("result", t.Detail)
				if t.Response != "" { // Show all that the node has kept, because a failure may be reported anywhere in it.
					p.field("response", words.Quote(t.Response, len(t.Response)))
				}
				p.field("event", t.EventID)
				p.field("took", fmt.Sprintf("%s, from %s", t.Took, t.Node))
				if t.OK && t.EventID != "" {
					p.say("", "The destination may still reject other types than that of the test. See: penstock emitter show "+channel+"/"+name)
				}
			}), failed)
		})
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	c.Flags().StringVar(&dataFile, "data", "", "`file` with the JSON data of the test's event (- is standard input)")
	c.Flags().StringVar(&eventType, "type", "", "with --data: the event's type, in place of penstock.test")
	return c
}

// readSample returns nil without a file.
func (a *app) readSample(file, eventType string) (*apitype.Sample, error) {
	if file == "" && eventType != "" {
		return nil, usageError{errors.New("--type needs --data")}
	}
	if file == "" {
		return nil, nil
	}
	data, err := a.readFile(file)
	if err != nil {
		return nil, err
	}
	if !json.Valid(data) {
		return nil, fmt.Errorf("--data %s: want one JSON value", file)
	}
	return &apitype.Sample{Type: eventType, Data: data}, nil
}

func (a *app) emitterPurge() *cobra.Command {
	var reason string
	c := a.emitterVerb("purge", "Discard all waiting, leased and delayed events of a queue",
		"Discard the pending events of a queue. The ledger counts them as discarded. Dead letters stay.",
		func(ctx context.Context, c *client.Client, channel, name string) error {
			if reason == "" {
				return usageError{errors.New("--reason is required, because a purge discards events")}
			}
			purged, err := c.PurgeQueue(ctx, channel, name, reason)
			if err != nil {
				return err
			}
			return a.present(purged, func(p *page) { p.line(bold, channel+"/"+name+": discarded "+words.Count(purged.Discarded, "event")) })
		})
	c.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail; required")
	return c
}

// emitters adds the table that status, top and "emitter list" share.
func (p *page) emitters(all []apitype.Emitter, now time.Time) {
	p.table(func(w io.Writer) {
		row(w, "EMITTER", "STATE", "KIND", "OWNER", "DELIVERED/S", "PENDING", "OLDEST", "PARKED", "DEAD", "POISON", "DETAIL")
		for _, e := range all {
			l, oldest := e.Ledger, ""
			if !e.OldestPending.IsZero() {
				oldest = words.Duration(now.Sub(e.OldestPending))
			}
			row(w, e.Channel+"/"+e.Name, e.State, e.Kind, l.Owner, words.Rate(e.Recent.Delivered), words.Number(l.Pending), oldest,
				words.Number(l.Parked), words.Number(l.Dead), words.Number(l.Poison), e.Detail)
		}
	}, "KIND", "OWNER")
}
