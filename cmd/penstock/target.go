package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"penstock/client"
	"penstock/internal/spec"
)

// target is the CHANNEL or CHANNEL/EMITTER that a command takes as its first argument. The zero value selects everything.
type target struct{ channel, emitter string }

func (t target) String() string {
	if t.emitter == "" {
		return t.channel
	}
	return t.channel + "/" + t.emitter
}

func (t target) includes(channel, emitter string) bool {
	return (t.channel == "" || t.channel == channel) && (t.emitter == "" || t.emitter == emitter)
}

// parseTarget parses CHANNEL or CHANNEL/EMITTER. It rejects an empty part, so that "orders/$UNSET" in a script does not
// select the whole channel.
func parseTarget(arg string) (target, error) {
	channel, emitter, hasEmitter := strings.Cut(arg, "/")
	if !spec.ValidName(channel) || (hasEmitter && !spec.ValidName(emitter)) {
		return target{}, usageError{fmt.Errorf("%q: want CHANNEL or CHANNEL/EMITTER, as `penstock emitter list` prints it", arg)}
	}
	return target{channel, emitter}, nil
}

// parseEmitter is parseTarget for a command that works on exactly one emitter.
func parseEmitter(arg string) (target, error) {
	t, err := parseTarget(arg)
	if err == nil && t.emitter == "" {
		return target{}, usageError{fmt.Errorf("%q: want CHANNEL/EMITTER, as `penstock emitter list %[1]s` prints it", arg)}
	}
	if err != nil {
		return target{}, usageError{fmt.Errorf("%q: want CHANNEL/EMITTER, as `penstock emitter list` prints it", arg)}
	}
	return t, nil
}

// optionalTarget parses the first argument, if there is one.
func optionalTarget(list []string) (target, error) {
	if len(list) == 0 {
		return target{}, nil
	}
	return parseTarget(list[0])
}

// check returns an error if the target does not exist, because a mistyped name would otherwise look like an empty result.
func (t target) check(ctx context.Context, c *client.Client) error {
	if t.channel == "" {
		return nil
	}

	names, err := emitterNames(ctx, c, t.channel)
	if err != nil {
		return err
	}
	if t.emitter != "" && !slices.Contains(names, t.emitter) {
		return t.noSuchEmitter()
	}
	return nil
}

func (t target) noSuchEmitter() error {
	return fmt.Errorf("channel %s has no emitter %q (see `penstock emitter list %[1]s`)", t.channel, t.emitter)
}

func isProblem(err error, kind string) bool {
	p, ok := client.AsProblem(err)
	return ok && p.Kind() == kind
}

// flagError shows the right form to a user who has passed a channel or an emitter as a flag.
func flagError(cmd *cobra.Command, err error) error {
	// An unknown subcommand is the real mistake behind its unknown flags.
	if cmd.HasSubCommands() {
		if err := cmd.ValidateArgs(cmd.Flags().Args()); err != nil {
			return err
		}
	}

	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	namesTarget := ok && slices.Contains([]string{"channel", "emitter"}, unknown.GetSpecifiedName())
	if namesTarget && strings.Contains(cmd.Use, "CHANNEL") {
		return usageError{fmt.Errorf("%w; pass the name as the first argument: %s", err, cmd.UseLine())}
	}
	return usageError{err}
}

// rejectEmptySelectors keeps an unset variable in a script, as in --until "$CUTOFF", from selecting all events or any
// cluster.
func rejectEmptySelectors(cmd *cobra.Command) error {
	for _, name := range []string{"state", "type", "event-key", "error", "fingerprint", "since", "until", "from", "to", "rate", "expect-match", "expect-cluster"} {
		if flag := cmd.Flag(name); flag != nil && flag.Changed && flag.Value.String() == "" {
			return usageError{fmt.Errorf("--%s is empty; give it a value, or leave it out", name)}
		}
	}
	return nil
}

// rejectSwallowedFlags keeps an unset variable without quotes, as in --reason $WHY --dry-run, from turning the next flag into
// a value.
func rejectSwallowedFlags(cmd *cobra.Command) (err error) {
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		rest, hasDashes := strings.CutPrefix(flag.Value.String(), "--")
		name, _, _ := strings.Cut(rest, "=")
		if hasDashes && cmd.Flag(name) != nil {
			err = usageError{fmt.Errorf("--%s has no value before --%s, perhaps because a shell variable is unset", flag.Name, name)}
		}
	})
	return err
}
