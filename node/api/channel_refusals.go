package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/internal/spec/schema"
	"penstock/node/audit"
)

// checkResults refuses a valid spec that would lose events or leave some out. It looks only at what want adds or changes, so that
// stored channels and unchanged files keep working.
func (a channelAPI) checkResults(have fsm.ChannelInfo, want *spec.Channel) *problem {
	prob := cmp.Or(
		checkTypes("", have.Spec.Types, want.Types, want.AcceptWarnings),
		a.checkPrefixes(have, want),
		a.checkSchemas(have, want))
	if prob != nil {
		return prob
	}

	for _, e := range want.Emitters {
		old := emitterIn(&have.Spec, e.Name)
		prob := cmp.Or(
			checkTypes("emitters["+e.Name+"].", old.Types, e.Types, e.AcceptWarnings),
			a.checkDirectory(&old, &e),
			a.checkStart(have, want, &e))
		if prob != nil {
			return prob
		}
	}
	return nil
}

// emitterIn returns the channel's emitter of that name, or a zero one.
func emitterIn(c *spec.Channel, name string) spec.Emitter {
	if i := slices.IndexFunc(c.Emitters, func(e spec.Emitter) bool { return e.Name == name }); i >= 0 {
		return c.Emitters[i]
	}
	return spec.Emitter{}
}

func specConflict(detail string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "channel not changed", detail).notCommitted()
}

// checkTypes refuses a new entry of types that looks like a slip. path leads to the channel or emitter that has the list.
func checkTypes(path string, old, types, accepted []string) *problem {
	if slices.Contains(accepted, spec.WarningOddTypes) {
		return nil
	}

	for i, entry := range types {
		if slip := spec.SlipInType(entry); slip != "" && !slices.Contains(old, entry) {
			return badSpec(fmt.Sprintf("%stypes[%d]: %.128q has %s, so it is unlikely to match any event; write each type as an item of its own, "+
				"or if events really have this type, set accept_warnings: [%s] beside types", path, i, entry, slip, spec.WarningOddTypes))
		}
	}
	return nil
}

// checkPrefixes refuses a new prefix in the channel's own types while an older node would take it literally, and reject its events.
func (a channelAPI) checkPrefixes(have fsm.ChannelInfo, want *spec.Channel) *problem {
	if a.machine.AdmitsByPrefix() {
		return nil
	}

	for i, entry := range want.Types {
		if spec.IsTypePrefix(entry) && !slices.Contains(have.Spec.Types, entry) {
			return specConflict(fmt.Sprintf("types[%d]: the prefix %.128q needs feature level 2; finish the upgrade, or list the types", i, entry))
		}
	}
	return nil
}

// checkSchemas refuses a new schema that would not mean what it says, or that an older node could not compile.
func (a channelAPI) checkSchemas(have fsm.ChannelInfo, want *spec.Channel) *problem {
	stored := maps.Collect(have.Spec.AllSchemas())
	for path, text := range want.AllSchemas() {
		if schema.Same(text, stored[path]) {
			continue
		}

		if err := schema.Misread(text); err != nil {
			return badSpec(fmt.Sprintf("%s: %v", path, err))
		}
		if !a.machine.ReadsGeneratedSchemas() && !schema.FitsFirstLevel(text) {
			return specConflict(path + ": a relative $id inside a schema, or a pattern that is not RE2, needs feature level 2; finish the upgrade first")
		}
	}
	return nil
}

// checkDirectory refuses to put a cluster's files on one node's disk, whose loss the cluster is meant to survive. A single node
// has everything on that disk anyway, and so has "penstock dev".
func (a channelAPI) checkDirectory(old, e *spec.Emitter) *problem {
	if !a.inDataDir(*e) || e.Accepts(spec.WarningLocalFiles) {
		return nil
	}

	isUnchanged := old.File != nil && old.File.Directory == e.File.Directory
	if isUnchanged || a.oneDisk || len(a.cluster.Members()) <= 1 {
		return nil
	}

	return badSpec(fmt.Sprintf("emitters[%s].file.directory: %.128q is in the data directory, so the only copy of each file would be lost with "+
		"the node that wrote it; %s", e.Name, e.File.Directory, localFilesAdvice))
}

// checkStart refuses a new emitter that would not get all the stored events that its start asks for.
func (a channelAPI) checkStart(have fsm.ChannelInfo, want *spec.Channel, e *spec.Emitter) *problem {
	if !a.startsInThePast(have, e) {
		return nil
	}
	from := a.machine.MissedFrom(have.Index, e.Start, a.cluster.Now().UnixNano())
	if from == 0 {
		return nil
	}

	return specConflict(fmt.Sprintf("emitters[%s].start: %s would miss events that the channel still has, because a new emitter can't begin "+
		"before the oldest pending one; leave out start, and %s", e.Name, e.Start, backfillAdvice(want, e, from)))
}

// startsInThePast reports whether a change creates the emitter, and asks for earlier events. The state machine ignores a new
// emitter that is draining.
func (a channelAPI) startsInThePast(have fsm.ChannelInfo, e *spec.Emitter) bool {
	_, exists := a.machine.EmitterNamed(have.Index, e.Name)
	return !exists && !e.Draining && e.Start != "latest"
}

// backfillAdvice says how to get the channel's events from a log index on to a new emitter.
func backfillAdvice(c *spec.Channel, e *spec.Emitter, from uint64) string {
	if c.Semantics == spec.AtMostOnce {
		return "read the earlier events with `penstock tail " + c.Name + "`, because an at-most-once channel has no replays"
	}

	command := fmt.Sprintf("penstock replay %s/%s --from-index %d", c.Name, e.Name, from)
	if e.Delays() {
		command += " --reschedule"
	}
	return "then send the earlier events with `" + command + "`; give it the time of the emitter's creation as --until, or it repeats the later ones"
}

// writeChecked is writeSpec for a spec that has passed checkResults. Deliveries may have finished since, so if an emitter starts
// in the past, the commit depends on that check still holding.
func (a channelAPI) writeChecked(ctx context.Context, action audit.Action, have fsm.ChannelInfo, want *spec.Channel, put command.ChannelPut,
) (command.ChannelResult, *problem) {
	reachesBack := slices.ContainsFunc(want.Emitters, func(e spec.Emitter) bool { return a.startsInThePast(have, &e) })
	if !reachesBack || !a.machine.Allows(command.KindCheckedPut) {
		return a.writeSpec(ctx, action, "", have, want, put)
	}

	result, prob := a.writeSpec(ctx, action, "", have, want, command.CheckedPut{Put: put})
	if result.Status == command.Conflict && a.readIndex(ctx) == nil {
		prob = cmp.Or(a.checkResults(have, want), prob) // this one names the replay
	}
	return result, prob
}
