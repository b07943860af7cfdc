package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/internal/spec/specfile"
)

// errDrift ends a "channel diff" that has printed differences.
var errDrift = fmt.Errorf("%w", errReported)

func (a *app) channelDiffCommand() *cobra.Command {
	var files channelFiles
	c := &cobra.Command{
		Use:   "diff -f PATH",
		Short: "Compare the channels of files or directories with the cluster; exit code 7 means drift",
		Long: `Show what "channel apply" would change, without changing anything. With --scope, a channel within the scope
that is in no file is a difference too, unless an SQS client has created it.
The exit code is 0 if the cluster matches the files, and 7 if it differs. Any other code is an error.

Requires the viewer role. Without the admin role, the command lists redacted values instead of comparing them,
and no node checks whether it would accept the changes.`,
		Args: args(cobra.NoArgs),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withPlan(cmd, files, true, func(c *client.Client, steps []channelStep) error {
				diff, err := a.diffSteps(cmd.Context(), c, steps)
				if err != nil {
					return err
				}

				a.printPreviewWarnings(diff)
				a.printUntried(diff)
				if err := a.print(diff, diff.print); err != nil {
					return err
				}
				for _, rejection := range slices.Concat(diff.rejectedChanges(), diff.rejectedDeletions()) {
					a.notef("penstock: warning: %v", rejection)
				}

				if diff.Drift {
					return errDrift
				}
				return nil
			})
		},
	}

	a.addChannelFileFlags(c, &files)
	return c
}

// channelsDiff is the output of "channel diff" and of a dry run.
type channelsDiff struct {
	Drift      bool                     `json:"drift,omitempty"`
	Channels   []apitype.ChannelPreview `json:"channels"`
	Undeclared []undeclaredChannel      `json:"undeclared,omitempty"`

	// Skipped has the paths of the redacted values that were not compared, by channel.
	Skipped map[string][]string `json:"skipped,omitempty"`

	// unchanged is the result of unchangedChannels.
	unchanged map[string]apitype.Applied
	warned    bool // the warnings in Channels have been printed

	stated    map[string]specfile.Stated // by channel
	unchecked map[string]bool            // the channels for which no node could make a dry run
}

func newChannelsDiff(steps []channelStep) *channelsDiff {
	diff := &channelsDiff{
		Channels:  []apitype.ChannelPreview{},
		Skipped:   map[string][]string{},
		stated:    map[string]specfile.Stated{},
		unchecked: map[string]bool{},
	}
	for _, step := range steps {
		diff.stated[step.name] = step.stated
	}
	return diff
}

// undeclaredChannel is a channel that exists in the cluster but is not declared in any file.
type undeclaredChannel struct {
	Name     string `json:"name"`
	Rejected string `json:"rejected,omitempty"` // why --prune would currently keep the channel

	Sources []string `json:"sources,omitempty"` // the sources that would go with the channel
}

// diffSteps compares as much as the caller's role allows.
func (a *app) diffSteps(ctx context.Context, c *client.Client, steps []channelStep) (*channelsDiff, error) {
	caller, err := c.WhoAmI(ctx)
	if err != nil {
		return nil, fmt.Errorf("look up the token's roles: %w", err)
	}
	if caller.Has("admin", "") {
		return previewSteps(ctx, c, steps, client.PutOptions{})
	}

	diff, err := compareRedacted(steps)
	if err != nil {
		return nil, err
	}
	if diff.Drift {
		a.notef("penstock: note: without the admin role, no node checks whether it would accept these changes")
	}
	diff.Undeclared, err = previewDeletions(ctx, c, steps, client.PutOptions{})
	return diff, err
}

// compareRedacted compares the specs as a viewer sees them. It asks no node, so it cannot confirm a guess of a redacted value.
func compareRedacted(steps []channelStep) (*channelsDiff, error) {
	diff := newChannelsDiff(steps)

	for _, step := range steps {
		if step.declared == nil {
			diff.Drift = true
			continue
		}

		stored, err := step.storedSpec()
		if err != nil {
			return nil, &channelError{step.name, err}
		}

		preview := previewRedacted(step, stored)
		diff.Channels = append(diff.Channels, preview)
		diff.Drift = diff.Drift || preview.Changed

		if stored == nil {
			continue
		}
		if paths := new(stored.Redacted()).RedactedPaths(); len(paths) > 0 {
			diff.Skipped[step.name] = paths
		}
	}
	return diff, nil
}

// previewRedacted compares the redacted forms of a declared channel and of the stored one, which is nil for a new channel.
func previewRedacted(step channelStep, stored *spec.Channel) apitype.ChannelPreview {
	declared := step.declared.Redacted()
	preview := apitype.ChannelPreview{
		Name:      step.name,
		Semantics: string(declared.Semantics),
		DryRun:    true,
		Changed:   true,
	}

	if stored != nil {
		stored = new(stored.Redacted()) // An admin, or a node of 0.3.0, has shown the paths of URLs.
		declared.InheritKeys(stored)
		preview.Index = step.stored.index
		preview.Version = step.stored.version
		preview.Changed = !bytes.Equal(stored.Canonical(), declared.Canonical())
	}

	for _, change := range spec.Diff(stored, &declared) {
		preview.Changes = append(preview.Changes, apitype.Change(change))
	}
	return preview
}

// channelError is the failure of a request about one channel.
type channelError struct {
	channel string
	err     error
}

func (e *channelError) Error() string { return fmt.Sprintf("channel %q: %v", e.channel, e.err) }
func (e *channelError) Unwrap() error { return e.err }

// previewSteps lets a node compare the specs, because only it knows the values that it shows as REDACTED.
func previewSteps(ctx context.Context, c *client.Client, steps []channelStep, o client.PutOptions) (*channelsDiff, error) {
	diff := newChannelsDiff(steps)
	diff.unchanged = unchangedChannels(ctx, c, steps)
	changes := map[string]bool{}

	for _, step := range steps {
		if step.declared == nil {
			changes[step.name] = true
			diff.Drift = true
			continue
		}

		current, isUnchanged := diff.unchanged[step.name]
		preview := apitype.ChannelPreview{
			Name:      current.Name,
			Semantics: current.Semantics,
			DryRun:    true,
			Index:     current.Index,
			Version:   current.Version,
			Warnings:  current.Warnings,
		}
		if !isUnchanged {
			var err error
			followsChange := slices.ContainsFunc(step.after, func(name string) bool { return changes[name] })
			preview, err = diff.previewStep(ctx, c, step, o, followsChange)
			if err != nil {
				return nil, &channelError{step.name, err}
			}
		}

		changes[step.name] = preview.Changed
		diff.Drift = diff.Drift || preview.Changed
		diff.Channels = append(diff.Channels, preview)
	}

	var err error
	diff.Undeclared, err = previewDeletions(ctx, c, steps, o)
	return diff, err
}

// previewStep asks a node for a dry run of one step. The node validates the spec against the channels that exist now, so if
// an earlier step changes a dependency (followsChange), a rejection proves nothing and becomes a warning.
func (d *channelsDiff) previewStep(
	ctx context.Context, c *client.Client, step channelStep, o client.PutOptions, followsChange bool,
) (apitype.ChannelPreview, error) {
	var preview apitype.ChannelPreview
	err := retryTemporary(ctx, func() (err error) {
		preview, err = c.PreviewChannel(ctx, step.name, step.declared.Canonical(), o)
		return err
	})
	redactNewValues(preview.Changes, step.declared)

	p, responded := client.AsProblem(err)
	if !responded || p.Status != http.StatusBadRequest || !followsChange {
		return preview, err
	}

	stored, err := step.storedSpec()
	if err != nil {
		return preview, err
	}

	d.unchecked[step.name] = true
	preview = previewRedacted(step, stored)
	preview.Changed = true
	preview.Warnings = []string{"it can be checked only after the channels that it depends on are applied; until then: " + p.Detail}
	preview.Untried = []string{"no expression was tried, because the channel depends on another change"}
	return preview, nil
}

// redactNewValues hides the literal credentials that a node has echoed from the declared spec, because the difference
// often ends up in a CI log.
func redactNewValues(changes []apitype.Change, declared *spec.Channel) {
	redactedAt := declared.RedactedValues()
	for i, change := range changes {
		if value := redactedAt(change.Path); value != nil && change.To != nil {
			changes[i].To = value
		}
	}
}

// previewDeletions predicts which deletions would be rejected. A real deletion does not rely on it.
func previewDeletions(ctx context.Context, c *client.Client, steps []channelStep, o client.PutOptions) ([]undeclaredChannel, error) {
	prune := newPruning(steps)
	if len(prune.deleting) == 0 {
		return nil, nil
	}

	var jobs []apitype.Job
	err := retryTemporary(ctx, func() (err error) {
		jobs, err = c.Jobs(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the jobs: %w", err)
	}

	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the ledgers: %w", err)
	}
	unresolved := map[string]uint64{}
	for _, ledger := range ledgers {
		for _, e := range ledger.Emitters {
			unresolved[ledger.Channel] += e.Pending + e.Dead + e.Poison
		}
	}

	var undeclared []undeclaredChannel
	for _, step := range steps {
		if step.declared != nil {
			continue
		}

		channel := undeclaredChannel{Name: step.name, Sources: sourceNames(step.stored.outline)}
		if err := prune.checkDeletable(step); err != nil {
			channel.Rejected = err.Error()
		} else if n := unresolved[step.name]; n > 0 && !o.Discard {
			channel.Rejected = "its emitters have " + humanize.Count(int(n), "pending, dead or poison event") + " (--discard drops them)"
		} else if i := slices.IndexFunc(jobs, step.isNeededBy); i >= 0 && !o.Discard {
			channel.Rejected = fmt.Sprintf("job %s is %s (--discard does not wait for it)", jobs[i].ID, jobs[i].State)
		}
		if channel.Rejected != "" {
			prune.keep(step.name)
		}
		undeclared = append(undeclared, channel)
	}
	return undeclared, nil
}

// isNeededBy reports whether an unfinished job belongs to the stored channel, or names one of its queues as the destination.
func (s channelStep) isNeededBy(j apitype.Job) bool {
	isDestination := j.Kind == apitype.JobMove && s.stored.hasQueue(j.To)
	return j.EndedAt == "" && (j.Channel == s.name || isDestination)
}

// rejectedChanges returns an error for each declared channel that the cluster would reject.
func (d *channelsDiff) rejectedChanges() []error {
	var all []error
	for _, c := range d.Channels {
		if c.Rejected != "" {
			all = append(all, fmt.Errorf("channel %q would be rejected: %s (--discard drops the events, and does not wait for a job)", c.Name, c.Rejected))
		}
	}
	return all
}

// rejectedDeletions returns an error for each channel that --prune would have to keep.
func (d *channelsDiff) rejectedDeletions() []error {
	var all []error
	for _, c := range d.Undeclared {
		if c.Rejected != "" {
			all = append(all, fmt.Errorf("channel %q would not be pruned: %s", c.Name, c.Rejected))
		}
	}
	return all
}

func (d *channelsDiff) print(w io.Writer) {
	for _, c := range d.Channels {
		switch {
		case !c.Changed:
			fmt.Fprintf(w, "channel %s (%s): unchanged\n", c.Name, c.Semantics)
		case c.Version == 0:
			fmt.Fprintf(w, "channel %s (%s): new\n", c.Name, c.Semantics)
		default:
			fmt.Fprintf(w, "channel %s (%s): changes version %d\n", c.Name, c.Semantics, c.Version)
		}

		if c.Changed && len(c.Changes) == 0 {
			fmt.Fprintln(w, "  ~ the order of its emitters or sources")
		}
		for _, change := range d.stated[c.Name].Shown(c) {
			printChange(w, change)
		}
		for _, path := range d.Skipped[c.Name] {
			fmt.Fprintf(w, "  ? %s: the redacted value was not compared, which requires the admin role\n", path)
		}
	}
	for _, c := range d.Undeclared {
		fmt.Fprintf(w, "channel %s: in no file; --prune deletes it\n", c.Name)
		for _, source := range c.Sources {
			fmt.Fprintf(w, "  - sources[%s]\n", source)
		}
	}
}

// printPreviewWarnings prints the warnings of the dry runs, once. An apply does that only before a question, because they can be
// about something that an earlier step of the same apply will fix, such as a missing redrive target.
func (a *app) printPreviewWarnings(diff *channelsDiff) {
	if diff.warned {
		return
	}
	diff.warned = true

	for _, c := range diff.Channels {
		a.printWarnings(c.Name, c.Warnings)
	}
}

// printUntried reports the expressions that the node could not try, so that silence means that they have passed.
func (a *app) printUntried(diff *channelsDiff) {
	for _, c := range diff.Channels {
		for _, note := range c.Untried {
			a.notef("penstock: note: channel %s: %s", c.Name, note)
		}
	}
}
