package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/internal/vfs"
)

func (a *app) dlqExportCommand() *cobra.Command {
	var f client.DeadLetterFilter
	var file string
	c := &cobra.Command{
		Use:   "export [CHANNEL[/EMITTER]]",
		Short: "Export dead letters with their payloads",
		Args:  args(cobra.MaximumNArgs(1)),
		Long: `Export dead letters as JSON lines, including their payloads. Each dead letter appears once.
A node stores only the dead letters of its own emitters, so list all nodes in --addr. If records are missing,
the command names their node and fails.`,
		RunE: func(cmd *cobra.Command, list []string) error {
			t, err := optionalTarget(list)
			if err != nil {
				return err
			}

			f.Channel, f.Emitter = t.channel, t.emitter
			if isStuck(f.State) {
				return fmt.Errorf("%s events are still pending, so they have no records to export; `penstock tail` prints events", f.State)
			}

			if file == "" {
				return a.export(cmd.Context(), f, a.payloadOut())
			}
			return writeNewFile(file, func(w io.Writer) error { return a.export(cmd.Context(), f, w) })
		},
	}

	addSelector(c, &f.Selector)
	c.Flags().StringVar(&file, "file", "", "write to this new file (mode 0600), which is named FILE.part until it is complete")
	return c
}

// export collects the records of every node. It fails if it missed a dead letter that was open both before
// and after the export.
func (a *app) export(ctx context.Context, f client.DeadLetterFilter, w io.Writer) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	before, _, err := firstLetters(ctx, c, f)
	if err != nil {
		return err
	}
	if len(before) == 0 {
		if err := targetOf(f.Selector).check(ctx, c); err != nil {
			return err
		}
	}

	out := &dedupWriter{w: w, seen: map[string]bool{}}
	var failed error
	for _, address := range client.SplitAddresses(a.addr) {
		failed = errors.Join(failed, a.exportFromNode(ctx, address, f, out))

		// Drop the partial line that an interrupted response leaves behind.
		out.line = out.line[:0]
	}

	after, _, err := firstLetters(ctx, c, f)
	if err != nil {
		return errors.Join(failed, err)
	}

	notExported, missingByOwner := map[string]bool{}, map[string]int{}
	for _, d := range before {
		notExported[d.ID] = !out.seen[d.ID]
	}
	for _, d := range after {
		if notExported[d.ID] {
			missingByOwner[d.Owner]++
		}
	}

	for _, owner := range slices.Sorted(maps.Keys(missingByOwner)) {
		failed = errors.Join(failed, fmt.Errorf("%d dead letters of node %s are missing: add the node to --addr, or wait until it has written them", missingByOwner[owner], owner))
	}
	return failed
}

func (a *app) exportFromNode(ctx context.Context, address string, f client.DeadLetterFilter, w io.Writer) error {
	c, err := a.connectTo(address)
	if err != nil {
		return err
	}
	defer c.Close()

	return c.Export(ctx, f, w)
}

// dedupWriter drops JSON lines whose id it has already written. Duplicates occur just after an emitter has moved,
// when its records are on two nodes.
type dedupWriter struct {
	w    io.Writer
	seen map[string]bool
	line []byte
}

func (d *dedupWriter) Write(p []byte) (int, error) {
	n := len(p)
	for {
		end := bytes.IndexByte(p, '\n')
		if end < 0 {
			d.line = append(d.line, p...)
			return n, nil
		}
		d.line = append(d.line, p[:end+1]...)
		p = p[end+1:]

		var head struct {
			ID string `json:"id"`
		}
		if err := json.Unmarshal(d.line, &head); err != nil {
			return 0, fmt.Errorf("invalid dead-letter record: %w", err)
		}

		if !d.seen[head.ID] {
			d.seen[head.ID] = true
			if _, err := d.w.Write(d.line); err != nil {
				return 0, err
			}
		}
		d.line = d.line[:0]
	}
}

// checkNewFile fails if the file exists.
func checkNewFile(file string) error {
	if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%s already exists", file), err)
	}
	return nil
}

// writeNewFile writes FILE.part and renames it when it is complete. A failure removes the partial file.
func writeNewFile(file string, fill func(io.Writer) error) (err error) {
	if err := checkNewFile(file); err != nil {
		return err
	}

	// A run that was killed may have left a partial file behind.
	part := file + ".part"
	if err := os.Remove(part); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	to, err := os.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	// The file must be closed and removed whichever of these steps fails.
	w := bufio.NewWriter(to)
	if err = fill(w); err == nil {
		err = w.Flush()
	}
	if err == nil {
		err = to.Sync()
	}
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(err, os.Remove(part))
	}

	if err := os.Rename(part, file); err != nil {
		return err
	}
	return vfs.OS.SyncDir(filepath.Dir(file))
}
