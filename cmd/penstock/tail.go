package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
)

func (a *app) tailCommand() *cobra.Command {
	var from, since string
	var o client.TailOptions
	var limit int
	c := &cobra.Command{
		Use:         "tail CHANNEL",
		Short:       "Print the committed events of a channel, in order",
		Annotations: csvAnnotation(),
		Long: `Print committed events in order, starting at the oldest readable event or at --from. Times show when each was accepted.
With --output json, each line is a structured CloudEvent with the extensions penstockindex and penstockordinal.
With --output csv, each row has an event's attributes and its whole data.`,
		Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			if limit < 0 {
				return usageError{fmt.Errorf("--limit %d: must not be negative; 0 means no limit", limit)}
			}

			o.Since = pastTime(since)
			if from != "" {
				p, err := a.startOfTail(cmd.Context(), list[0], from)
				if err != nil {
					return fmt.Errorf("--from: %w", err)
				}
				o.From = p
			}

			o.AcceptedAt = a.output != "json"
			return a.tail(cmd.Context(), list[0], o, limit)
		},
	}

	c.Flags().StringVar(&from, "from", "", "start at the event with this id, or at this position; a number is always a position")
	addTimeFlag(c, &since, "since", "only events accepted after this time")
	c.Flags().BoolVarP(&o.Follow, "follow", "f", false, "keep waiting for new events")
	c.Flags().IntVarP(&limit, "limit", "n", 0, "stop after this many events; 0 means no limit")
	return c
}

// startOfTail returns the position that --from stands for.
func (a *app) startOfTail(ctx context.Context, channel, from string) (start apitype.Position, err error) {
	if position, err := apitype.ParsePosition(from); err == nil {
		return position, nil
	}

	err = a.withClient(func(c *client.Client) (err error) {
		start, err = eventFinder{a, c, target{channel: channel}}.position(ctx, eventRef{id: from, kind: anyID})
		return err
	})
	return start, err
}

func (a *app) tail(ctx context.Context, channel string, o client.TailOptions, limit int) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, cancel := interruptible(ctx)
	defer cancel()

	out := bufio.NewWriterSize(a.payloadOut(), 64<<10)
	o.OnMissing = func(first, last uint64) {
		fmt.Fprintf(a.stderr, "warning: events at the indexes %d to %d are missing, because no reachable node has that part of the log\n", first, last)
	}
	o.OnOutage = func(err error) {
		a.warn([]string{"cannot read new events, but will keep trying: " + err.Error()})
	}
	o.OnRewind = func(from apitype.Position) {
		a.warn([]string{fmt.Sprintf("the cluster has lost the end of its log, for example in a restore, so reading goes back to index %d; "+
			"some events above may no longer exist, and some may be printed again", from.Index)})
	}

	err = a.printEvents(out, c.Events(ctx, channel, o), o.Follow, limit)
	err = errors.Join(ignoreInterrupt(err), ignoreInterrupt(out.Flush()))
	if first, gone := client.Gone(err); gone {
		return fmt.Errorf("%w (continue with --from %d)", err, first)
	}
	return err
}

// printEvents stops after limit events, unless that is 0. If live is set, it shows each event as it arrives.
func (a *app) printEvents(out *bufio.Writer, events iter.Seq2[client.TailEvent, error], live bool, limit int) error {
	show := func(e client.TailEvent) error { return a.printEvent(out, e) }
	if a.output == "csv" {
		rows := newSheet(out, "position", "accepted_at", "id", "source", "type", "subject", "key", "time", "content_type", "data", "data_base64")
		if err := rows.flush(); err != nil {
			return err
		}
		show = func(e client.TailEvent) error { return writeEvent(rows, e) }
	}

	shown := 0
	for e, err := range events {
		if err != nil {
			return err
		}

		if err := show(e); err != nil {
			return err
		}
		if live {
			if err := out.Flush(); err != nil {
				return err
			}
		}

		shown++
		if shown == limit {
			return nil
		}
	}
	return nil
}

func writeEvent(out sheet, line client.TailEvent) error {
	e, err := event.ParseStructured(line.Raw)
	if err != nil {
		return fmt.Errorf("event at %s: %w", line.Position, err)
	}

	err = out.row(withData(&e, line.Position, line.AcceptedAt, e.ID, e.Source, e.Type, e.Subject, e.OrderKey(), e.Time, e.DataContentType)...)
	return cmp.Or(err, out.flush())
}

// ignoreInterrupt treats an interrupt and a closed pipe as success.
func ignoreInterrupt(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, syscall.EPIPE) {
		return nil
	}
	return err
}

// maxShownData is the number of characters of an event's data that one line shows.
const maxShownData = 100

func (a *app) printEvent(w io.Writer, e client.TailEvent) error {
	if a.output == "json" {
		_, err := fmt.Fprintf(w, "%s\n", e.Raw)
		return err
	}

	ev, err := event.ParseStructured(e.Raw)
	if err != nil {
		return fmt.Errorf("event at %s: %w", e.Position, err)
	}

	data := fmt.Sprintf("(%d bytes)", len(ev.Data))
	if utf8.Valid(ev.Data) {
		data = sanitize(strings.Join(strings.Fields(string(ev.Data[:min(len(ev.Data), 4*maxShownData)])), " "))
		if r := []rune(data); len(r) > maxShownData {
			data = string(r[:maxShownData]) + "…"
		}
	}

	at := "-"
	if !e.AcceptedAt.IsZero() {
		at = e.AcceptedAt.UTC().Format(time.RFC3339)
	}

	position := ""
	if a.output == "wide" {
		position = fmt.Sprintf("%-10s  ", e.Position)
	}
	_, err = fmt.Fprintf(w, "%s%-20s  %s  %s  %s  %s\n", position, at, sanitize(ev.Type), sanitize(ev.Source), sanitize(ev.ID), data)
	return err
}
