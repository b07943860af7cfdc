package api

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/spec"
)

// checkResults refuses a valid spec that would lose events or leave some out. It looks only at what want adds or changes, so that
// stored channels and unchanged files keep working.
func (a channelAPI) checkResults(have fsm.ChannelInfo, want *spec.Channel) *problem {
	if prob := cmp.Or(checkTypes("", have.Spec.Types, want.Types, want.AcceptWarnings), a.checkPrefixes(have, want)); prob != nil {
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
	if a.deps.Machine.AdmitsByPrefix() {
		return nil
	}

	for i, entry := range want.Types {
		if spec.IsTypePrefix(entry) && !slices.Contains(have.Spec.Types, entry) {
			return specConflict(fmt.Sprintf("types[%d]: the prefix %.128q needs feature level 2; finish the upgrade, or list the types", i, entry))
		}
	}
	return nil
}

// checkDirectory refuses to put a cluster's files on one node's disk, whose loss the cluster is meant to survive. A single node
// has everything on that disk anyway, and so has "penstock dev".
func (a channelAPI) checkDirectory(old, e *spec.Emitter) *problem {
	if !a.deps.InDataDir(*e) || e.Accepts(spec.WarningLocalFiles) {
		return nil
	}

	isUnchanged := old.File != nil && old.File.Directory == e.File.Directory
	if isUnchanged || a.deps.OneDisk || len(a.deps.Cluster.Members()) <= 1 {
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
	from := a.reachOf(have.Index, e.Start).MissedFrom
	if from == 0 {
		return nil
	}

	return specConflict(fmt.Sprintf("emitters[%s].start: %s would miss events that the channel still has, because a new emitter can't begin "+
		"before the oldest pending one; leave out start, and %s", e.Name, e.Start, backfillAdvice(want, e, from)))
}

func (a channelAPI) reachOf(channelIndex uint64, start string) fsm.Reach {
	return a.deps.Machine.ReachOf(channelIndex, start, a.deps.Cluster.Now().UnixNano())
}

// startsInThePast reports whether a change creates the emitter, and asks for earlier events. The state machine ignores a new
// emitter that is draining.
func (a channelAPI) startsInThePast(have fsm.ChannelInfo, e *spec.Emitter) bool {
	_, exists := a.deps.Machine.EmitterNamed(have.Index, e.Name)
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
	return "then send the earlier events with `" + command + "`"
}

// lateStarts names the emitters that a change has created with fewer events than checkStart expected, because deliveries or new
// events came between that check and the commit. expected is the result of firstEvents before that check.
func (a channelAPI) lateStarts(channelIndex uint64, want *spec.Channel, expected map[string]uint64) (out []string) {
	for _, e := range want.Emitters {
		first, isNew := expected[e.Name]
		created, _ := a.deps.Machine.EmitterNamed(channelIndex, e.Name)
		if !isNew || created.StartSeq < first {
			continue
		}

		from := max(a.reachOf(channelIndex, e.Start).MissedFrom, channelIndex)
		out = append(out, fmt.Sprintf("emitter %s has missed events that other emitters finished during this change; let it catch up, and %s",
			e.Name, backfillAdvice(want, &e, from)))
	}
	return out
}

// firstEvents returns, by name, the first event that each new emitter which starts in the past would get now.
func (a channelAPI) firstEvents(have fsm.ChannelInfo, want *spec.Channel) map[string]uint64 {
	first := map[string]uint64{}
	for _, e := range want.Emitters {
		if a.startsInThePast(have, &e) {
			first[e.Name] = a.reachOf(have.Index, e.Start).FirstSeq
		}
	}
	return first
}
