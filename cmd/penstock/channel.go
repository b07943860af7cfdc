package main

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/docs/reference"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/internal/spec/specfile"
	"penstock/node/sqs"
)

func (a *app) channelCommand() *cobra.Command {
	c := group(&cobra.Command{Use: "channel", Short: "Create, change, test, show, delete and restore channels"})
	c.AddCommand(
		a.channelApplyCommand(),
		a.channelDiffCommand(),
		a.channelTestCommand(),
		a.channelExampleCommand(),
		a.channelSchemaCommand(),
		a.channelListCommand(),
		a.channelShowCommand(),
		a.channelDeleteCommand(),
		a.channelRestoreCommand(),
	)
	return c
}

func (a *app) channelApplyCommand() *cobra.Command {
	var files channelFiles
	var flags applyFlags
	c := &cobra.Command{
		Use:   "apply -f PATH",
		Short: "Create or change the channels of a YAML file or a directory (- is standard input)",
		Long: `Create or update the channels in a YAML file (- is standard input), and print the delivery guarantee of each.
A directory stands for all .yaml and .yml files in and below it, except for hidden ones.
All files are validated first, and applying them twice changes nothing.

The command prints the difference first. It applies nothing if a file lacks one of its channel's emitters or sources, or if
a new or changed expression fails on the channel's latest events. The full trial requires the consumer role as well as admin.

$(NAME) in a file is replaced by the value from --var or --var-file, so that one file can serve several environments.

With --prune, the channels within --scope that are in no file are deleted, except those that an SQS client has created.
A channel with pending events, dead letters or an unfinished job is kept and makes the command fail, unless you also
pass --discard. A channel with sources needs --remove-sources.
The command asks for confirmation before it deletes channels or discards events.

Run "penstock channel example" for a commented file. docs/reference/channels.md explains every field.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if flags.prune && len(files.scope) == 0 {
				return usageError{errors.New("--prune requires --scope, which names the channels that these files are responsible for, such as --scope 'shop.*'")}
			}

			return a.withPlan(cmd, files, flags.prune, func(c *client.Client, steps []channelStep) error {
				if err := checkDeletions(steps); err != nil {
					return err
				}
				return a.previewAndApply(cmd.Context(), c, steps, flags)
			})
		},
	}

	a.addChannelFileFlags(c, &files)
	c.Flags().BoolVar(&flags.removeEmitters, "remove-emitters", false, "remove the emitters that are missing from their channel's file")
	c.Flags().BoolVar(&flags.removeSources, "remove-sources", false, "remove the sources that are in no file, also with --prune; can drop a replication slot")
	c.Flags().BoolVar(&flags.prune, "prune", false, "delete the channels within --scope that are in no file; implies --remove-emitters")
	c.Flags().BoolVar(&flags.Discard, "discard", false, "drop the pending and dead deliveries of removed emitters and pruned channels, and abort their jobs")
	c.Flags().BoolVar(&flags.ignoreTrial, "ignore-trial", false, "apply even if an expression fails on the channel's latest events")
	c.Flags().StringVar(&flags.Reason, "reason", "", "reason to record in the audit trail")
	c.Flags().BoolVar(&flags.dryRun, "dry-run", false, "show the changes without applying them; fails if they would be rejected")
	return a.withYesFlag(c)
}

// withPlan calls do with the steps that make the cluster match the files. See planChannels.
func (a *app) withPlan(cmd *cobra.Command, files channelFiles, prune bool, do func(*client.Client, []channelStep) error) error {
	if err := files.validate(cmd); err != nil {
		return usageError{err}
	}

	declared, err := a.readChannelFiles(files.paths)
	if err != nil {
		return err
	}
	if err := files.scope.checkDeclared(channelsOf(declared)); err != nil {
		return err
	}

	return a.withClient(func(c *client.Client) error {
		steps, err := planChannels(cmd.Context(), c, declared, prune, files.scope)
		if err != nil {
			return err
		}
		return do(c, steps)
	})
}

// readFile reads a file, or standard input for -.
func (a *app) readFile(file string) ([]byte, error) {
	if file == "-" {
		return io.ReadAll(a.stdin)
	}
	return os.ReadFile(file)
}

// readChannels parses and validates the whole file, so that a bad file changes nothing.
func (a *app) readChannels(file string) ([]spec.Channel, error) {
	declared, err := a.parseChannelFile(a.loadChannelFile(file))
	return channelsOf(declared), err
}

// applySteps executes a plan and prints the result. It stops at the first channel that it cannot apply, because later steps
// may depend on that channel, but it continues after a failed deletion.
func (a *app) applySteps(ctx context.Context, c *client.Client, steps []channelStep, diff *channelsDiff, o client.PutOptions) error {
	prune := newPruning(steps)

	previews := map[string]apitype.ChannelPreview{}
	for _, preview := range diff.Channels {
		previews[preview.Name] = preview
	}

	applied, pruned := []apitype.Applied{}, []string{}
	var deletions []apitype.Applied
	var failed, err error
	for _, step := range steps {
		if step.declared == nil {
			var deleted apitype.Applied
			err := prune.checkDeletable(step)
			if err == nil {
				deleted, err = pruneChannel(ctx, c, step, client.DeleteOptions{Discard: o.Discard, Reason: o.Reason})
			}
			if err != nil {
				prune.keep(step.name)
				failed = errors.Join(failed, fmt.Errorf("prune channel %q: %w", step.name, mentionDiscard(err, o.Discard)))
			} else {
				pruned = append(pruned, step.name)
				deletions = append(deletions, deleted)
			}
			continue
		}

		channel, isUnchanged := diff.unchanged[step.name]
		if !isUnchanged {
			channel, err = putPreviewed(ctx, c, step, previews[step.name], o)
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("channel %q: %w", step.name, mentionDiscard(err, o.Discard)))
				break
			}
		}

		printedBefore := func(warning string) bool {
			return diff.warned && slices.Contains(previews[step.name].Warnings, warning)
		}
		a.printWarnings(channel.Name, slices.DeleteFunc(slices.Clone(channel.Warnings), printedBefore))
		applied = append(applied, channel)
	}

	if failed != nil && len(applied)+len(pruned) == 0 {
		return failed
	}

	result := struct {
		Channels  []apitype.Applied `json:"channels"`
		Pruned    []string          `json:"pruned,omitempty"`
		Deletions []apitype.Applied `json:"deletions,omitempty"` // what went with each pruned channel
	}{applied, pruned, deletions}
	err = a.print(result, func(w io.Writer) {
		row(w, "CHANNEL", "SEMANTICS", "VERSION", "RESULT")
		for _, c := range applied {
			row(w, c.Name, c.Semantics, c.Version, withLosses(resultOf(c), c))
		}
		for i, name := range pruned {
			row(w, name, "", "", withLosses("pruned", deletions[i]))
		}
	})
	return errors.Join(failed, err)
}

// pruneChannel deletes a channel, provided that it has not changed since the plan was made and has nothing pending. The
// state machine checks both in the log entry that deletes the channel, so neither an event nor an SQS CreateQueue call can
// arrive between the check and the deletion.
func pruneChannel(ctx context.Context, c *client.Client, step channelStep, o client.DeleteOptions) (apitype.Applied, error) {
	o.IfMatch = apitype.ChannelETag(step.stored.index, step.stored.version)

	var deleted apitype.Applied
	err := retryTemporary(ctx, func() (err error) {
		deleted, err = c.DeleteChannel(ctx, step.name, o)
		return err
	})
	if p, ok := client.AsProblem(err); ok && p.Kind() == apitype.KindNoSuchChannel {
		return apitype.Applied{Name: step.name}, nil
	}
	return deleted, err
}

// unchangedChannels returns, by name, the channels that already match their spec and so need no request of their own.
// Because this only saves time, an error yields an empty result. The request for the first channel then retries or reports
// the problem.
func unchangedChannels(ctx context.Context, c *client.Client, steps []channelStep) map[string]apitype.Applied {
	var specs []json.RawMessage
	for _, step := range steps {
		if step.declared != nil {
			specs = append(specs, step.declared.Canonical())
		}
	}
	if len(specs) < 2 {
		return nil
	}

	all, _ := c.UnchangedChannels(ctx, specs)
	byName := map[string]apitype.Applied{}
	for _, one := range all {
		byName[one.Name] = one
	}
	return byName
}

func resultOf(c apitype.Applied) string {
	switch {
	case !c.Changed:
		return "unchanged"
	case c.Version == 1:
		return "created"
	}
	return "changed"
}

func (a *app) printWarnings(channel string, warnings []string) {
	for _, warning := range warnings {
		a.notef("penstock: warning: channel %s: %s", channel, warning)
	}
}

// mentionDiscard suggests --discard when a change was rejected because it would drop deliveries.
func mentionDiscard(err error, discardGiven bool) error {
	p, ok := client.AsProblem(err)
	if !ok || p.Kind() != apitype.KindHasDeliveries || discardGiven {
		return err
	}
	return fmt.Errorf("%w (--discard drops the events, and does not wait for a job)", err)
}

//go:embed channel_example.yaml
var channelExample string

func (a *app) channelExampleCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "example",
		Short: "Print a commented example of a channel file",
		Args:  args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			_, err := io.WriteString(a.stdout, channelExample)
			return err
		},
	}
}

func (a *app) channelSchemaCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema of channel files, for editors",
		Args:  args(cobra.NoArgs),
		RunE: func(*cobra.Command, []string) error {
			_, err := io.WriteString(a.stdout, reference.ChannelSchema)
			return err
		},
	}
}

func (a *app) channelListCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the channels",
		Args:  args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			channels, err := c.Channels(cmd.Context())
			if err != nil {
				return err
			}

			return a.print(map[string]any{"channels": channels}, func(w io.Writer) {
				row(w, "CHANNEL", "SEMANTICS", "ORDER", "VERSION", "ACCEPTED", "EMITTERS")
				for _, ch := range channels {
					s, err := spec.ParseOutline(ch.Spec)
					if err != nil {
						row(w, ch.Name, "?", "?", ch.Version, ch.Accepted, "?")
						continue
					}
					row(w, ch.Name, s.Semantics, s.Order, ch.Version, ch.Accepted, len(s.Emitters))
				}
			})
		},
	}
}

func (a *app) channelShowCommand() *cobra.Command {
	return a.withStaleFlag(&cobra.Command{
		Use:   "show CHANNEL",
		Short: "Show a channel and its spec",
		Args:  args(cobra.ExactArgs(1)),
		Long: `Show a channel and its spec. With -o yaml, print only the spec, as a file for "channel apply".
That file has every committed change, so it needs a majority unless you pass --stale.
Literal header, field and query values of webhooks are printed as REDACTED. Applying the file keeps their stored values,
unless the URL of that emitter changes. Only an admin sees the path of a URL, so only an admin's export can be applied.`,
		Annotations: map[string]string{printsYAML: "yes"},
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			// Applying an outdated file would undo the changes that this node has missed.
			if a.output == "yaml" {
				ch, err := c.LatestChannel(cmd.Context(), list[0])
				if err != nil {
					return err
				}
				return writeChannelFile(a.stdout, ch.Spec)
			}

			ch, err := c.Channel(cmd.Context(), list[0])
			if err != nil {
				return err
			}

			shown := channelWithSources{Channel: ch}
			if spec.HasKey(ch.Spec, "sources") {
				if shown.Sources, err = c.Sources(cmd.Context(), ch.Name); err != nil {
					return err
				}
			}

			return a.print(shown, func(w io.Writer) {
				row(w, "CHANNEL", "INDEX", "VERSION", "ACCEPTED")
				row(w, ch.Name, ch.Index, ch.Version, ch.Accepted)
				fmt.Fprintln(w)

				row(w, "ids remembered:", fmt.Sprintf("%d, %s", ch.Dedup.Keys, humanize.Bytes(ch.Dedup.Bytes)))
				row(w, "dedup window:", windowText(ch.Dedup))
				for _, name := range slices.Sorted(maps.Keys(ch.RetryWindows)) {
					row(w, "retry window:", fmt.Sprintf("%s must remember ids for at least %s", name, ch.RetryWindows[name]))
				}
				printWithoutEffect(w, ch.Spec)
				fmt.Fprintln(w)

				if len(shown.Sources) > 0 {
					printSources(w, shown.Sources)
					fmt.Fprintln(w)
				}

				outageTable(w, ch.Outage)
				if err := writeChannelFile(w, ch.Spec); err != nil {
					a.notef("penstock: %v", err)
				}
			})
		},
	})
}

// printWithoutEffect lists the SQS attributes that a channel stores but does not act on.
func printWithoutEffect(w io.Writer, channel json.RawMessage) {
	var c spec.Channel
	if json.Unmarshal(channel, &c) != nil { // writeChannelFile reports the error.
		return
	}

	for _, e := range c.Emitters {
		for _, line := range sqs.WithoutEffect(&e) {
			row(w, "has no effect:", line)
		}
	}
}

func writeChannelFile(w io.Writer, channel json.RawMessage) error {
	text, err := specfile.Format(channel)
	if err != nil {
		return err
	}
	_, err = w.Write(specfile.EscapeVariables(text))
	return err
}

func (a *app) channelDeleteCommand() *cobra.Command {
	var o client.DeleteOptions
	c := &cobra.Command{
		Use:   "delete CHANNEL",
		Short: "Delete a channel and its sources (needs --discard if it has pending or dead deliveries, or a job)",
		Args:  args(cobra.ExactArgs(1)),
		RunE: func(cmd *cobra.Command, list []string) error {
			c, err := a.connect()
			if err != nil {
				return err
			}
			defer c.Close()

			if err := a.confirmDeletion(cmd.Context(), c, list[0], o.Discard); err != nil {
				return err
			}

			deleted, err := c.DeleteChannel(cmd.Context(), list[0], o)
			if err != nil {
				return mentionDiscard(err, o.Discard)
			}

			result := struct {
				Deleted        string   `json:"deleted"`
				Discarded      uint64   `json:"discarded,omitempty"`
				AbortedJobs    uint64   `json:"aborted_jobs,omitempty"`
				RemovedSources []string `json:"removed_sources,omitempty"`
			}{list[0], deleted.Discarded, deleted.AbortedJobs, deleted.RemovedSources}
			return a.print(result, func(w io.Writer) { row(w, "deleted", withLosses(list[0], deleted)) })
		},
	}

	c.Flags().BoolVar(&o.Discard, "discard", false, "drop its pending and dead deliveries, and abort its jobs")
	c.Flags().StringVar(&o.Reason, "reason", "", "reason to record in the audit trail")
	return a.withYesFlag(c)
}

// confirmDeletion shows what would go with a channel, and asks.
func (a *app) confirmDeletion(ctx context.Context, c *client.Client, name string, discard bool) error {
	ledger, err := c.Ledger(ctx, name)
	if err != nil {
		return err
	}
	ch, err := c.LatestChannel(ctx, name)
	if err != nil {
		return err
	}
	outline, err := spec.ParseOutline(ch.Spec)
	if err != nil {
		return err
	}

	details := []string{describeLoss(target{channel: name}, ledger)}
	details = append(details, describeSources(name, sourceNames(outline))...)
	if discard {
		details = append(details, discardNotice)
	}
	return a.confirm(ctx, c, "delete 1 channel", details...)
}

// channelWithSources is the output of "channel show", which joins two responses.
type channelWithSources struct {
	apitype.Channel
	Sources []apitype.Source `json:"sources,omitempty"`
}
