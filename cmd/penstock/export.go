package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/dlq"
	"penstock/internal/humanize"
	"penstock/internal/newfile"
)

func (a *app) dlqExportCommand() *cobra.Command {
	var f client.DeadLetterFilter
	var file string
	c := &cobra.Command{
		Use:         "export [CHANNEL[/EMITTER]]",
		Short:       "Export failed events with their payloads",
		Annotations: csvAnnotation(),
		Args:        args(cobra.MaximumNArgs(1)),
		Long: `Export dead, poison and parked events as JSON lines, or with --output csv, including their payloads. Each event has one line.
Any node can export those of the whole cluster. If a node with dead letters is down, the command prints what
the nodes in --addr have, names what is missing, and fails. With --file, a failed export leaves no file.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			t, err := optionalTarget(list)
			if err != nil {
				return err
			}

			f.Channel, f.Emitter = t.channel, t.emitter
			if file == "" {
				return a.exportTo(cmd.Context(), f, a.payloadOut())
			}
			return newfile.Write(file, func(w io.Writer) error { return a.exportTo(cmd.Context(), f, w) })
		},
	}

	addSelector(c, &f.Selector)
	c.Flag("state").Usage = "only events in this state: dead, poison or parked"
	c.Flags().StringVar(&file, "file", "", "write to this new file (mode 0600), which is named FILE.part until it is complete")
	return c
}

// exportTo writes the records in the format of --output, and shows how many it has written.
func (a *app) exportTo(ctx context.Context, f client.DeadLetterFilter, w io.Writer) error {
	bar := a.progressBeside(w)
	defer bar.end()

	if a.output != "csv" {
		return a.export(ctx, f, w, bar)
	}

	out := newSheet(w, letterColumns...)
	err := a.export(ctx, f, recordSheet{out}, bar)
	return cmp.Or(err, out.flush())
}

// export writes the records of the whole cluster. If that fails, it writes those that it can reach, and returns an error
// unless they turn out to be all.
func (a *app) export(ctx context.Context, f client.DeadLetterFilter, w io.Writer, bar *progress) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	out := &dedupWriter{w: w, bar: bar, seen: map[string]bool{}}
	_, err = retryWhileScanning(ctx, func() (struct{}, error) { return struct{}{}, c.Export(ctx, f, out) })
	if err == nil {
		return nil
	}

	// Asking each node can't help if the request itself was rejected, or if the output has failed.
	p, responded := client.AsProblem(err)
	rejected := responded && p.Status < http.StatusInternalServerError
	if rejected || out.writeErr != nil || ctx.Err() != nil {
		return err
	}

	// Nor can it help without a majority, which this list needs too.
	open, listErr := retryWhileScanning(ctx, func() ([]apitype.DeadLetter, error) { return c.DeadLetters(ctx, f) })
	if listErr != nil {
		return fmt.Errorf("%w; could not list what is missing: %w", err, listErr)
	}
	if incomplete := a.exportReachable(ctx, f, open, out); incomplete != nil {
		return errors.Join(err, incomplete)
	}

	// Just after an emitter has moved, its former owner still has the records.
	return nil
}

// recordSheet turns dead-letter records into rows. Each Write must be one whole line, as a dedupWriter makes it.
type recordSheet struct{ out sheet }

func (s recordSheet) Write(line []byte) (int, error) {
	r, err := dlq.ParseLine(bytes.TrimSuffix(line, []byte("\n")))
	if err != nil {
		return 0, fmt.Errorf("invalid dead-letter record: %w", err)
	}

	d := apitype.DeadLetter{
		ID:          r.ID,
		Channel:     r.Channel,
		Emitter:     r.Emitter,
		Position:    apitype.Position(r.Position),
		State:       string(r.State),
		Class:       r.Class.String(),
		Status:      r.Status,
		Attempts:    r.AttemptCount,
		Reason:      r.Reason,
		EventID:     r.Event.ID,
		EventSource: r.Event.Source,
		EventType:   r.Event.Type,
	}
	if !r.At.IsZero() {
		d.DeadLetteredAt = apitype.Timestamp(r.At.UnixNano())
	}
	return len(line), s.out.row(letterCells(d, &r.Event)...)
}

// exportReachable adds the records that each node in --addr has itself. Its error counts the open dead letters that are still missing,
// or may be.
func (a *app) exportReachable(ctx context.Context, f client.DeadLetterFilter, open []apitype.DeadLetter, out *dedupWriter) error {
	f.Local = true
	var errs []error
	for _, address := range client.SplitAddresses(a.addr) {
		// Drop the partial line that an interrupted response leaves behind.
		out.line = out.line[:0]
		errs = append(errs, a.exportFromNode(ctx, address, f, out))
		if out.writeErr != nil {
			return out.writeErr
		}
	}

	missing, unconfirmed := map[string]int{}, map[string]int{}
	for _, d := range open {
		place := fmt.Sprintf("%s/%s on node %s", d.Channel, d.Emitter, cmp.Or(d.Owner, "(none)"))
		switch events := cmp.Or(d.Selected, d.Events); {
		case !out.seen[d.ID]:
			missing[place]++
		case events > 1:
			// Each event of a parked batch has its own record, but the list has only the id of the first.
			unconfirmed[place] += events
		}
	}

	for _, place := range slices.Sorted(maps.Keys(missing)) {
		errs = append(errs, fmt.Errorf("missing: %s of %s", humanize.Count(missing[place], "dead letter"), place))
	}
	for _, place := range slices.Sorted(maps.Keys(unconfirmed)) {
		errs = append(errs, fmt.Errorf("possibly incomplete: the %s of %s", humanize.Count(unconfirmed[place], "parked event"), place))
	}
	return errors.Join(errs...)
}

func (a *app) exportFromNode(ctx context.Context, address string, f client.DeadLetterFilter, w io.Writer) error {
	c, err := a.connectTo(address)
	if err != nil {
		return err
	}
	defer c.Close()

	return c.Export(ctx, f, w)
}

// dedupWriter drops JSON lines whose id it has already written. Duplicates occur when each node is asked after an
// export has failed halfway, and just after an emitter has moved, when its records are on two nodes.
type dedupWriter struct {
	w    io.Writer
	bar  *progress
	seen map[string]bool
	line []byte

	// writeErr is the error of w, which may then end in a torn record. The export must stop and fail.
	writeErr error
}

func (d *dedupWriter) Write(p []byte) (int, error) {
	n := len(p)
	for {
		end := bytes.IndexByte(p, '\n')
		if end < 0 {
			d.line = append(d.line, p...)
			d.bar.show(0, 0, "exported "+humanize.Count(len(d.seen), "event"))
			return n, nil
		}
		d.line = append(d.line, p[:end+1]...)
		p = p[end+1:]

		id, err := recordID(d.line)
		if err != nil {
			return 0, err
		}

		if !d.seen[id] {
			if _, err := d.w.Write(d.line); err != nil {
				d.writeErr = err
				return 0, err
			}
			d.seen[id] = true
		}
		d.line = d.line[:0]
	}
}

// recordID returns the id of an exported record. Only one that this version can't verify by its checksum is parsed.
func recordID(line []byte) (string, error) {
	if id, intact := dlq.IDOfLine(line); intact {
		return id, nil
	}

	var head struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(line, &head); err != nil {
		return "", fmt.Errorf("invalid dead-letter record: %w", err)
	}
	return head.ID, nil
}
