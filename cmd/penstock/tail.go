package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"syscall"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/humanize"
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
			o.ReuseRaw = true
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
		start, err = eventFinder{app: a, client: c, within: target{channel: channel}}.position(ctx, eventRef{id: from, kind: anyID})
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
	bar := a.tailProgress(o.Follow)
	defer bar.end()

	o.OnMissing = func(first, last uint64) {
		bar.end()
		fmt.Fprintf(a.stderr, "warning: events at the indexes %d to %d are missing, because no reachable node has that part of the log\n", first, last)
	}
	o.OnOutage = func(err error) {
		a.warn([]string{"cannot read new events, but will keep trying: " + err.Error()})
	}
	o.OnRewind = func(from apitype.Position) {
		a.warn([]string{fmt.Sprintf("the cluster has lost the end of its log, for example in a restore, so reading goes back to index %d; "+
			"some events above may no longer exist, and some may be printed again", from.Index)})
	}

	err = a.printEvents(out, showRead(bar, c.Events(ctx, channel, o)), o.Follow, limit)
	err = errors.Join(ignoreInterrupt(err), ignoreInterrupt(out.Flush()))
	if first, gone := client.Gone(err); gone {
		return fmt.Errorf("%w (continue with --from %d)", err, first)
	}
	return err
}

// tailProgress returns a line that is silent unless the command has an end and writes to a file.
func (a *app) tailProgress(follow bool) *progress {
	if follow {
		return &progress{}
	}
	return a.progressBeside(a.stdout)
}

// progressStepBytes is how much is read between two updates, because formatting the line costs as much as printing an event.
const progressStepBytes = 256 << 10

// showRead passes the events on, and shows how many have been read.
func showRead(bar *progress, events iter.Seq2[client.TailEvent, error]) iter.Seq2[client.TailEvent, error] {
	return func(yield func(client.TailEvent, error) bool) {
		var count, size, shownSize uint64
		for e, err := range events {
			if !yield(e, err) {
				return
			}

			count++
			size += uint64(len(e.Raw))
			if size-shownSize >= progressStepBytes {
				shownSize = size
				bar.show(0, 0, fmt.Sprintf("read %s, %s, %s/s", humanize.Count(count, "event"), humanize.Bytes(size), humanize.Rate(bar.perSecond(count))))
			}
		}
	}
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

func (a *app) printEvent(out *bufio.Writer, e client.TailEvent) error {
	line, err := a.appendEvent(out.AvailableBuffer(), e)
	if err != nil {
		return err
	}

	_, err = out.Write(line)
	return err
}

// appendEvent appends the line for an event, with its newline.
func (a *app) appendEvent(line []byte, e client.TailEvent) ([]byte, error) {
	if a.output == "json" {
		return append(append(line, e.Raw...), '\n'), nil
	}

	ev, err := event.ParseStructured(e.Raw)
	if err != nil {
		return nil, fmt.Errorf("event at %s: %w", e.Position, err)
	}

	if a.output == "wide" {
		line = fmt.Appendf(line, "%-10s  ", e.Position)
	}
	if e.AcceptedAt.IsZero() {
		line = fmt.Appendf(line, "%-20s", "-")
	} else {
		line = e.AcceptedAt.UTC().AppendFormat(line, time.RFC3339)
	}

	const gap = "  "
	for _, attribute := range []string{ev.Type, ev.Source, ev.ID} {
		line = append(append(line, gap...), sanitize(attribute)...)
	}
	line = appendShownData(append(line, gap...), ev.Data)
	return append(line, '\n'), nil
}

// appendShownData appends the start of the data with one space for each run of white space, or only its size if it is not text.
func appendShownData(line, data []byte) []byte {
	if !utf8.Valid(data) {
		return fmt.Appendf(line, "(%d bytes)", len(data))
	}

	shown := 0
	afterSpace := false
	for rest := data[:min(len(data), utf8.UTFMax*maxShownData)]; len(rest) > 0; {
		r, size := utf8.DecodeRune(rest)
		rest = rest[size:]
		if unicode.IsSpace(r) {
			afterSpace = shown > 0
			continue
		}

		if afterSpace && shown < maxShownData {
			line = append(line, ' ')
			shown++
		}
		if shown == maxShownData {
			return append(line, "…"...)
		}

		line = utf8.AppendRune(line, sanitizeRune(r))
		shown++
		afterSpace = false
	}
	return line
}
