package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"penstock/internal/client"
)

func (a *app) dlqExport() *cobra.Command {
	var f client.DeadLetterFilter
	var file string
	c := &cobra.Command{
		Use: "export", Short: "Copy the dead-letter records of all nodes, byte for byte", Args: args(cobra.NoArgs),
		Long: "Copies the records in the volumes of the nodes of --addr, payloads included, as JSON lines, each dead letter once. Each node keeps\n" +
			"those of the emitters that it owns: when --addr leaves one out that has some, the verb names what is missing, and fails.",
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if file == "" {
				return a.export(cmd.Context(), f, a.payloadOut())
			}
			return intoNewFile(file, func(w io.Writer) error { return a.export(cmd.Context(), f, w) })
		},
	}
	c.Flags().StringVar(&f.Channel, "channel", "", "only of this channel")
	c.Flags().StringVar(&f.Emitter, "emitter", "", "only of this emitter")
	c.Flags().StringVar(&f.State, "state", "", "dead | poison")
	c.Flags().StringVar(&file, "file", "", "write to this new file, mode 0600, and not to standard output; FILE.part until it is whole")
	return c
}

// export asks each node for what it keeps. What was open before and after is all in it, or the error says what is not.
func (a *app) export(ctx context.Context, f client.DeadLetterFilter, w io.Writer) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	before, err := c.DeadLetters(ctx, f)
	if err != nil {
		return err
	}
	out := &once{w: w, seen: map[string]bool{}}
	var failed error
	for _, address := range client.SplitAddresses(a.addr) {
		failed = errors.Join(failed, a.exportOf(ctx, address, f, out))
		out.line = out.line[:0] // of a node whose answer broke off
	}
	after, err := c.DeadLetters(ctx, f)
	if err != nil {
		return errors.Join(failed, err)
	}
	open, missing := map[string]bool{}, map[string]int{}
	for _, d := range before {
		open[d.ID] = !out.seen[d.ID]
	}
	for _, d := range after {
		if open[d.ID] {
			missing[d.Owner]++
		}
	}
	for _, owner := range slices.Sorted(maps.Keys(missing)) {
		failed = errors.Join(failed, fmt.Errorf("%d dead letters of node %s are missing: name it in --addr, or wait until it holds them", missing[owner], owner))
	}
	return failed
}

func (a *app) exportOf(ctx context.Context, address string, f client.DeadLetterFilter, w io.Writer) error {
	one := *a
	one.addr = address
	c, err := one.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	return c.Export(ctx, f, w)
}

// once passes on lines of dead letters, each id once: one whose emitter moved a moment ago is on two nodes.
type once struct {
	w    io.Writer
	seen map[string]bool
	line []byte
}

func (o *once) Write(p []byte) (int, error) {
	n := len(p)
	for {
		end := bytes.IndexByte(p, '\n')
		if end < 0 {
			o.line = append(o.line, p...)
			return n, nil
		}
		o.line = append(o.line, p[:end+1]...)
		p = p[end+1:]
		var head struct {
			ID string `json:"id"`
		}
		if err := json.Unmarshal(o.line, &head); err != nil {
			return 0, fmt.Errorf("a line is no record: %w", err)
		}
		if !o.seen[head.ID] {
			o.seen[head.ID] = true
			if _, err := o.w.Write(o.line); err != nil {
				return 0, err
			}
		}
		o.line = o.line[:0]
	}
}
