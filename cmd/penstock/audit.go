package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/vfs"
)

// replayTimeout exceeds the default webhook.timeout, so a hanging destination counts as failed, not unknown.
const replayTimeout = 25 * time.Second

func (a *app) dlqDiscard() *cobra.Command {
	var r apitype.ActRequest
	c := &cobra.Command{
		Use: "discard ID... --reason TEXT", Short: "Discard 1 to 50 dead letters by id", Args: args(cobra.RangeArgs(1, 50)),
		RunE: func(cmd *cobra.Command, list []string) error {
			if r.Reason == "" {
				return usageError{fmt.Errorf("--reason is required for the audit trail")}
			}
			return a.act(cmd, list, r, (*client.Client).Discard, "discarded", "resolved")
		},
	}
	c.Flags().StringVar(&r.Reason, "reason", "", "reason to record in the audit trail (required)")
	return c
}

// act runs a replay or a discard. It fails if any id failed, with exitUnknown if any outcome is unknown.
func (a *app) act(cmd *cobra.Command, ids []string, r apitype.ActRequest,
	do func(*client.Client, context.Context, apitype.ActRequest) (apitype.ActResult, error), good ...string) error {
	c, err := a.connect()
	if err != nil {
		return err
	}
	defer c.Close()
	r.IDs = ids
	res, err := do(c, cmd.Context(), r)
	if err != nil {
		return err
	}
	a.warn(res.Warnings)
	err = a.print(res, func(w io.Writer) {
		row(w, "ID", "STATUS", "DETAIL")
		for _, s := range res.Results {
			row(w, s.ID, s.Status, s.Detail)
		}
	})
	if err != nil {
		return err
	}
	ended := 0
	for _, g := range good {
		ended += res.Counts[g]
	}
	switch {
	case res.Counts["unknown"] > 0:
		return errActUnknown
	case ended < len(ids):
		return errReported
	}
	return nil
}

// intoNewFile writes FILE.part and renames it when it is complete. A failure removes the partial file.
func intoNewFile(file string, fill func(io.Writer) error) (err error) {
	if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%s already exists", file), err)
	}
	part := file + ".part"
	if err := os.Remove(part); err != nil && !errors.Is(err, fs.ErrNotExist) { // of a run that was killed
		return err
	}
	to, err := os.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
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

func (a *app) auditCommand() *cobra.Command {
	var limit int
	var open bool
	c := &cobra.Command{
		Use: "audit", Short: "List the audit trail, newest first",
		Long: "List the audit trail, newest first. With --output json, each record has all its ids, and all changes of a spec.",
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()
			records, err := c.Audit(cmd.Context(), limit, open)
			if err != nil {
				return err
			}
			return a.print(map[string]any{"records": each(records, recordJSONOf)}, fitted(a.output, func(w io.Writer) {
				row(w, "SEQ", "AT", "ACTOR", "ACTION", "IDS", "RESULT", "DETAIL", "REASON", "REQUEST")
				for _, r := range records {
					result := r.Result
					if r.Open {
						result = "open"
					}
					if r.Detail == "" {
						r.Detail = someOf(r.Changes)
					}
					row(w, r.Seq, r.At, r.Actor, r.Action, someOf(r.IDs), result, r.Detail, r.Reason, r.RequestID)
				}
			}, "REQUEST"))
		},
	}
	c.Flags().IntVarP(&limit, "limit", "n", 50, "maximum number of records, up to 1000")
	c.Flags().BoolVar(&open, "open", false, "show only operations without an outcome")
	return a.mayBeStale(c)
}

// someOf abbreviates a list to its first id and the number of others.
func someOf(ids []string) string {
	switch len(ids) {
	case 0:
		return ""
	case 1:
		return ids[0]
	}
	return fmt.Sprintf("%s +%d", ids[0], len(ids)-1)
}

func (a *app) emitterCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "emitter", Short: "Pause and resume emitters"})
	c.AddCommand(pauseCommands(a, "emitter", "Pause an emitter; its deliveries stay pending", (*client.Client).PauseEmitter)...)
	return c
}

// pauseCommands returns pause and resume for emitters or for sources.
func pauseCommands(a *app, kind, pauseHelp string, set setFlag) []*cobra.Command {
	paused := flagOf{kind: kind, name: "paused", done: "done", set: set}
	return []*cobra.Command{paused.command(a, "pause", pauseHelp, true), paused.command(a, "resume", "Resume a paused "+kind, false)}
}

type setFlag func(c *client.Client, ctx context.Context, channel, name string, value bool, reason string) error

// flagOf is a yes or no that an operator sets for an emitter or a source, with one command for each value.
type flagOf struct {
	kind, name string
	done       string // ends the output
	set        setFlag
}

func (f flagOf) command(a *app, verb, help string, value bool) *cobra.Command {
	var reason string
	target := "CHANNEL/" + strings.ToUpper(f.kind)
	sub := &cobra.Command{
		Use: verb + " " + target, Short: help, Args: args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			channel, name, ok := strings.Cut(list[0], "/")
			if !ok || channel == "" || name == "" {
				return usageError{fmt.Errorf("%q: want %s", list[0], target)}
			}
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()
			if err := f.set(c, cmd.Context(), channel, name, value, reason); err != nil {
				return err
			}
			return a.print(map[string]any{"channel": channel, f.kind: name, f.name: value}, func(w io.Writer) { row(w, verb, list[0], f.done) })
		},
	}
	sub.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return sub
}
