package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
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
	errs := diff.rejectedChanges()
	if !f.removeSources {
		errs = append(errs, checkSourceRemovals(diff)...)
	}

	for _, channel := range diff.Channels {
		removed := removedEmitters(channel)
		if len(removed) > 0 && !f.removeEmitters && !f.prune {
			errs = append(errs, fmt.Errorf("channel %q would lose %s missing from its file (%s); if that is intended, pass --remove-emitters",
				channel.Name, humanize.Count(len(removed), "emitter"), strings.Join(removed, ", ")))
		}
		if channel.TrialFailed && !f.ignoreTrial {
			errs = append(errs, fmt.Errorf("channel %q has an expression that fails on its latest events; fix it, or pass --ignore-trial", channel.Name))
		}
	}
	return errors.Join(errs...)
}

func removedEmitters(channel apitype.ChannelPreview) []string {
	var names []string
	for _, change := range channel.Changes {
		name, field, isEmitter := emitterField(change)
		if isEmitter && field == "" && len(change.To) == 0 {
			names = append(names, name)
		}
	}
	return names
}

// emitterField splits the path of a change to an emitter. field is "" if the whole emitter is added or removed.
func emitterField(change apitype.Change) (emitter, field string, ok bool) {
	rest, ok := strings.CutPrefix(change.Path, "emitters[")
	emitter, field, _ = strings.Cut(rest, "]")
	return emitter, strings.TrimPrefix(field, "."), ok
}

// confirmRescheduling asks before a change that may send or discard the events that are already waiting, because applying
// the old file again would not undo that.
func (a *app) confirmRescheduling(ctx context.Context, c *client.Client, diff *channelsDiff) error {
	risks := map[target][]string{}
	for _, channel := range diff.Channels {
		for _, change := range channel.Changes {
			emitter, field, isEmitter := emitterField(change)
			if risk := riskToPending(field, change); isEmitter && risk != "" {
				t := target{channel.Name, emitter}
				risks[t] = append(risks[t], risk)
			}
		}
	}
	if len(risks) == 0 {
		return nil
	}

	ledgers, err := c.Ledgers(ctx)
	if err != nil {
		return fmt.Errorf("read the ledgers: %w", err)
	}

	var total uint64
	var details []string
	for _, ledger := range ledgers {
		for _, e := range ledger.Emitters {
			t := target{ledger.Channel, e.Emitter}
			if e.Removed || e.Pending == 0 || len(risks[t]) == 0 {
				continue
			}
			total += e.Pending
			details = append(details, fmt.Sprintf("%s: %s %s", t, humanize.Count(e.Pending, "event"), strings.Join(risks[t], ", and ")))
		}
	}
	if total == 0 {
		return nil
	}

	a.printPreviewWarnings(diff)
	return a.confirm(ctx, c, "affect "+humanize.Count(total, "pending event"), details...)
}

// confirmAtMostOnce asks before a change to at-most-once gives up the events that have had an attempt.
func (a *app) confirmAtMostOnce(ctx context.Context, c *client.Client, diff *channelsDiff) error {
	var total uint64
	var details []string
	action := "give up "
	for _, channel := range diff.Channels {
		atRisk, upTo := channel.WouldLose, ""

		// Only a node's dry run counts the events that have had an attempt. Without one, any pending event may be among them.
		if diff.unchecked[channel.Name] && becomesAtMostOnce(channel) {
			var err error
			atRisk, err = pendingByEmitter(ctx, c, channel.Name)
			if err != nil {
				return err
			}
			action, upTo = "give up as many as ", "up to "
		}

		for _, emitter := range slices.Sorted(maps.Keys(atRisk)) {
			total += atRisk[emitter]
			details = append(details, fmt.Sprintf("%s: %s%s (retrying, parked or leased) would be given up as lost under at-most-once",
				target{channel.Name, emitter}, upTo, humanize.Count(atRisk[emitter], "event")))
		}
	}
	if total == 0 {
		return nil
	}

	a.printPreviewWarnings(diff)
	return a.confirm(ctx, c, action+humanize.Count(total, "pending event"), details...)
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

// riskToPending says what a change to an emitter's field may do to its pending events, or returns "" if it is harmless.
func riskToPending(field string, change apitype.Change) string {
	// A value that is absent, or that is no duration, counts as zero.
	var from, to spec.Duration
	_ = json.Unmarshal(change.From, &from)
	_ = json.Unmarshal(change.To, &to)

	switch {
	case field == "delay" && to < from:
		return "may be sent at once, unless expire_after discards them"
	case field == "deliver_at":
		return "may be sent at once, or become poison if deliver_at fails for them"
	case field == "expire_after" && to > 0 && (from == 0 || to < from):
		return "may be discarded as expired"
	}
	return ""
}

// confirmLosses asks before channels are pruned, or emitters are removed together with their events.
func (a *app) confirmLosses(ctx context.Context, c *client.Client, diff *channelsDiff, discard bool) error {
	var targets []target
	for _, channel := range diff.Undeclared {
		targets = append(targets, target{channel: channel.Name})
	}
	if discard {
		for _, channel := range diff.Channels {
			for _, emitter := range removedEmitters(channel) {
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
// that somebody has added since.
func putPreviewed(ctx context.Context, c *client.Client, step channelStep, preview apitype.ChannelPreview, o client.PutOptions) (apitype.Applied, error) {
	if preview.Version > 0 {
		o.IfMatch = apitype.ChannelETag(preview.Index, preview.Version)
	}

	var applied apitype.Applied
	err := retryTemporary(ctx, func() (err error) {
		applied, err = c.PutChannel(ctx, step.name, step.declared.Canonical(), o)
		return err
	})
	if !client.ChangedMeanwhile(err) {
		return applied, err
	}

	// The other change may be our own, from an attempt whose response was lost.
	same, compareErr := c.UnchangedChannels(ctx, []json.RawMessage{step.declared.Canonical()})
	if compareErr != nil || len(same) == 0 {
		return applied, fmt.Errorf("it has changed since the comparison, so run the command again: %w", err)
	}
	same[0].Changed = preview.Changed
	return same[0], nil
}
