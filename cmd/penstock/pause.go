package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"penstock/client"
)

// toggle is a boolean that an operator sets on an emitter or a source, with one command for each value.
type toggle struct {
	kind, name string
	done       string // ends the output
	on, off    func(c *client.Client, ctx context.Context, channel, name, reason string) error

	// all lists the emitters or sources that a bare channel name selects. If it is nil, the command requires a name.
	all func(ctx context.Context, c *client.Client, channel string) ([]string, error)
}

func (a *app) toggleCommand(f toggle, verb, help string, value bool) *cobra.Command {
	var reason string
	target := "CHANNEL/" + strings.ToUpper(f.kind)
	if f.all != nil {
		target = "CHANNEL[/" + strings.ToUpper(f.kind) + "]"
	}

	sub := &cobra.Command{
		Use:   verb + " " + target,
		Short: help,
		Args:  args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			channel, name, named := strings.Cut(list[0], "/")

			// Reject an empty name after the slash, so that "orders/$UNSET" in a script does not select everything.
			needsName := named || f.all == nil
			if channel == "" || (name == "" && needsName) {
				return usageError{fmt.Errorf("%q: want %s", list[0], target)}
			}

			return a.withClient(func(c *client.Client) (err error) {
				if named {
					err = f.setOne(a, cmd, c, channel, name, value, reason)
				} else {
					err = f.setAll(a, cmd, c, channel, value, reason)
				}

				if err == nil && !value {
					a.noteHold(cmd.Context(), c, channel)
				}
				return err
			})
		},
	}

	sub.Flags().StringVar(&reason, "reason", "", "reason to record in the audit trail")
	return sub
}

// set sets the value on one emitter or source.
func (f toggle) set(ctx context.Context, c *client.Client, channel, name string, value bool, reason string) error {
	if value {
		return f.on(c, ctx, channel, name, reason)
	}
	return f.off(c, ctx, channel, name, reason)
}

// setOne is set for a command, which prints the result.
func (f toggle) setOne(a *app, cmd *cobra.Command, c *client.Client, channel, name string, value bool, reason string) error {
	if err := f.set(cmd.Context(), c, channel, name, value, reason); err != nil {
		return err
	}
	return a.print(map[string]any{"channel": channel, f.kind: name, f.name: value}, func(w io.Writer) {
		row(w, cmd.Name(), channel+"/"+name, f.done)
	})
}

// setAll sets the value on everything in the channel. It stops at the first error, and prints what it has changed so far.
func (f toggle) setAll(a *app, cmd *cobra.Command, c *client.Client, channel string, value bool, reason string) error {
	names, failed := f.all(cmd.Context(), c, channel)
	if failed == nil && len(names) == 0 {
		return fmt.Errorf("channel %s has no %s", channel, f.kind)
	}

	for i, name := range names {
		if err := f.set(cmd.Context(), c, channel, name, value, reason); err != nil {
			names = names[:i]
			failed = fmt.Errorf("%s %s/%s: %w", cmd.Name(), channel, name, err)
			break
		}
	}

	if len(names) == 0 {
		return failed
	}
	return errors.Join(failed, a.print(map[string]any{"channel": channel, f.kind + "s": names, f.name: value}, func(w io.Writer) {
		for _, name := range names {
			row(w, cmd.Name(), channel+"/"+name, f.done)
		}
	}))
}
