package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
	"penstock/internal/spec/review"
)

// applyFlags holds the flags that decide what "channel apply" may do.
type applyFlags struct {
	client.PutOptions
	dryRun, prune               bool
	removeEmitters, ignoreTrial bool
	removeSources               bool
}

// previewAndApply prints what the steps would change, and executes them unless that looks like a mistake. It checks all
// channels before it changes the first one.
func (a *app) previewAndApply(ctx context.Context, c *client.Client, steps []channelStep, flags applyFlags) error {
	diff, err := previewSteps(ctx, c, steps, flags.PutOptions)
	if err != nil {
		return err
	}
	mistakes := flags.check(diff)

	// With JSON output, standard output is reserved for the result.
	out := a.stdout
	if a.output == "json" {
		out = a.stderr
	}
	fmt.Fprintf(out, "Comparing the files with %s:\n", a.describeCluster(ctx, c))

	if flags.dryRun {
		a.printPreviewWarnings(diff)
		a.printUntried(diff)
		return errors.Join(a.print(diff, diff.print), mistakes, errors.Join(diff.rejectedDeletions()...))
	}

	diff.print(out)
	fmt.Fprintln(out)
	a.printUntried(diff)
	if mistakes != nil {
		a.printPreviewWarnings(diff)
		return fmt.Errorf("nothing was applied: %w", mistakes)
	}

	if err := a.confirmLosses(ctx, c, diff, flags.Discard); err != nil {
		return err
	}
	if err := a.confirmRescheduling(ctx, c, diff); err != nil {
		return err
	}
	if err := a.confirmAtMostOnce(ctx, c, diff); err != nil {
		return err
	}
	return a.applySteps(ctx, c, steps, diff, flags.PutOptions)
}

// check returns an error for each change that needs a flag which is not set.
func (f applyFlags) check(diff *channelsDiff) error {
	overrides := map[review.Kind]struct {
		given  bool
		advice string
	}{
		review.RemovesSources:  {f.removeSources, "if that is intended, pass --remove-sources"},
		review.RemovesEmitters: {f.removeEmitters || f.prune, "if that is intended, pass --remove-emitters"},
		review.FailsTrial:      {f.ignoreTrial, "fix it, or pass --ignore-trial"},
	}

	errs := diff.rejectedChanges()
	check := func(channel string, refusals []review.Refusal) {
		for _, r := range refusals {
			if override := overrides[r.Kind]; !override.given {
				errs = append(errs, fmt.Errorf("channel %q %s; %s", channel, r.Text, override.advice))
			}
		}
	}

	for _, channel := range diff.Channels {
		check(channel.Name, review.Refusals(channel))
	}
	for _, channel := range diff.Undeclared {
		check(channel.Name, review.SourceRefusals(channel.Sources))
	}
	return errors.Join(errs...)
}

// confirmRescheduling asks before a change that may send or discard the events that are already waiting, because applying
// the old file again would not undo that.
func (a *app) confirmRescheduling(ctx context.Context, c *client.Client, diff *channelsDiff) error {
	if !slices.ContainsFunc(diff.Channels, review.Reschedules) {
		return nil
	}

	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return fmt.Errorf("read the ledgers: %w", err)
	}

	var risks []review.Risk
	for _, channel := range diff.Channels {
		if i := slices.IndexFunc(ledgers, func(l apitype.Ledger) bool { return l.Channel == channel.Name }); i >= 0 {
			risks = append(risks, review.Rescheduled(channel, ledgers[i])...)
		}
	}
	return a.confirmRisks(ctx, c, diff, "affect", risks)
}

// confirmAtMostOnce asks before a change to at-most-once gives up the events that have had an attempt.
func (a *app) confirmAtMostOnce(ctx context.Context, c *client.Client, diff *channelsDiff) error {
	var risks []review.Risk
	verb := "give up"
	for _, channel := range diff.Channels {
		if !diff.unchecked[channel.Name] || !becomesAtMostOnce(channel) {
			risks = append(risks, review.GivenUp(channel)...)
			continue
		}

		// Only a node's dry run counts the events that have had an attempt. Without one, any pending event may be among them.
		pending, err := pendingByEmitter(ctx, c, channel.Name)
		if err != nil {
			return err
		}
		risks = append(risks, review.GivenUpAtMost(channel.Name, pending)...)
		verb = "give up as many as"
	}
	return a.confirmRisks(ctx, c, diff, verb, risks)
}

// confirmRisks asks one question about all the risks, if there are any.
func (a *app) confirmRisks(ctx context.Context, c *client.Client, diff *channelsDiff, verb string, risks []review.Risk) error {
	var total uint64
	var details []string
	for _, risk := range risks {
		total += risk.Events
		details = append(details, risk.Text)
	}
	if total == 0 {
		return nil
	}

	a.printPreviewWarnings(diff)
	return a.confirm(ctx, c, verb+" "+humanize.Count(total, "pending event"), details...)
}

func becomesAtMostOnce(channel apitype.ChannelPreview) bool {
	changesSemantics := slices.ContainsFunc(channel.Changes, func(c apitype.Change) bool { return c.Path == "semantics" })
	return changesSemantics && channel.Semantics == string(spec.AtMostOnce)
}

// pendingByEmitter counts the pending events of a channel's emitters, and leaves out the emitters that have none.
func pendingByEmitter(ctx context.Context, c *client.Client, channel string) (map[string]uint64, error) {
	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the ledgers: %w", err)
	}

	pending := map[string]uint64{}
	for _, ledger := range ledgers {
		for _, e := range ledger.Emitters {
			if ledger.Channel == channel && !e.Removed && e.Pending > 0 {
				pending[e.Emitter] = e.Pending
			}
		}
	}
	return pending, nil
}

// confirmLosses asks before channels are pruned, or emitters are removed together with their events.
func (a *app) confirmLosses(ctx context.Context, c *client.Client, diff *channelsDiff, discard bool) error {
	var targets []target
	for _, channel := range diff.Undeclared {
		targets = append(targets, target{channel: channel.Name})
	}
	if discard {
		for _, channel := range diff.Channels {
			for _, emitter := range review.RemovedEmitters(channel) {
				targets = append(targets, target{channel.Name, emitter})
			}
		}
	}
	if len(targets) == 0 {
		return nil
	}

	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return fmt.Errorf("read the ledgers: %w", err)
	}
	var details []string
	for _, t := range targets {
		if i := slices.IndexFunc(ledgers, func(l apitype.Ledger) bool { return l.Channel == t.channel }); i >= 0 {
			details = append(details, describeLoss(t, ledgers[i]))
		}
	}
	for _, channel := range diff.Undeclared {
		details = append(details, describeSources(channel.Name, channel.Sources)...)
	}
	if discard {
		details = append(details, discardNotice)
	}

	var counts []string
	if n := len(diff.Undeclared); n > 0 {
		counts = append(counts, humanize.Count(n, "channel"))
	}
	if n := len(targets) - len(diff.Undeclared); n > 0 {
		counts = append(counts, humanize.Count(n, "emitter"))
	}
	action := "delete " + strings.Join(counts, " and ")
	if kept := len(diff.rejectedDeletions()); kept > 0 {
		action = fmt.Sprintf("try to %s, of which %d can't be deleted at the moment", action, kept)
	}

	a.printPreviewWarnings(diff)
	return a.confirm(ctx, c, action, details...)
}

// describeLoss counts what would be deleted with a channel or an emitter.
func describeLoss(t target, ledger apitype.Ledger) string {
	var unresolved uint64
	for _, e := range ledger.Emitters {
		if !e.Removed && t.includes(t.channel, e.Emitter) {
			unresolved += e.Pending + e.Dead + e.Poison
		}
	}

	text := t.String() + ": " + humanize.Count(unresolved, "pending, dead or poison event")
	if t.emitter == "" {
		text += ", and the history of " + humanize.Count(ledger.Accepted, "accepted event")
	}
	return text
}

// putPreviewed applies a step only to the version of the channel that was previewed. Otherwise it could remove an emitter
// that somebody has added since, or replace a channel that somebody has created.
func putPreviewed(ctx context.Context, c *client.Client, step channelStep, preview apitype.ChannelPreview, o client.PutOptions) (apitype.Applied, error) {
	var applied apitype.Applied
	err := retryTemporary(ctx, func() (err error) {
		applied, err = c.PutPreviewed(ctx, step.name, step.declared.Canonical(), preview, o)
		return err
	})
	if client.ChangedMeanwhile(err) {
		return applied, fmt.Errorf("it has changed since the comparison, so run the command again: %w", err)
	}
	return applied, err
}
