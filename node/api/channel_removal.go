package api

import (
	"context"
	"slices"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/audit"
)

// drainAdvice follows the reason why an emitter cannot be removed yet.
const drainAdvice = "; first keep the emitter and set draining: true for pending events, replay or discard dead letters, and let a job finish or cancel it"

// checkJobs refuses a change that removes an emitter which an unfinished job needs, unless the caller discards. The caller must
// have caught up with the log. A job that starts after the check is still aborted, which the result reports. Deliveries have no such
// window, because the state machine checks them.
func (a channelAPI) checkJobs(ctx context.Context, action audit.Action, want *spec.Channel, discard bool) *problem {
	removal := a.machine.Removal(want)
	if discard || len(removal.UnfinishedJobs) == 0 {
		return nil
	}
	return a.reject(ctx, action, channelProblem(command.ChannelResult{Status: command.HasDeliveries, Message: removal.Describe()}))
}

// previewLosses adds to a dry run what the removed emitters still have, which prevents the change unless the caller discards.
func (a channelAPI) previewLosses(preview *apitype.ChannelPreview, want *spec.Channel, discard bool) {
	detail := a.machine.Removal(want).Describe()
	switch {
	case detail == "":
	case discard:
		preview.Warnings = append(preview.Warnings,
			"this change discards the events and aborts the jobs of removed emitters, including any that arrive until it is applied: "+detail)
	default:
		preview.Rejected = detail + drainAdvice
	}
}

// missingSources returns the names of the sources that c has and other lacks.
func missingSources(c, other *spec.Channel) []string {
	var names []string
	for _, source := range c.Sources {
		if !other.HasSource(source.Name) {
			names = append(names, source.Name)
		}
	}
	return names
}

// sourceRemovalWarnings names the sources that want omits, because applying the old spec again would not undo their cleanup.
func sourceRemovalWarnings(have, want *spec.Channel) []string {
	mayBeRenamed := slices.ContainsFunc(want.Sources, func(s spec.Source) bool { return !have.HasSource(s.Name) })

	var out []string
	for _, name := range missingSources(have, want) {
		warning := "this change removes source " + name + ", which is missing from the spec, so its position is deleted; " +
			"unless the source is paused or the cluster is held, that can also drop a replication slot with changes that were not read yet"
		if mayBeRenamed {
			warning += "; a source with a new name starts over, and may deliver records again"
		}
		out = append(out, warning)
	}
	return out
}
