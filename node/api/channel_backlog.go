package api

import (
	"fmt"
	"maps"
	"slices"

	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// maxBarriers limits the changes whose backlogs one emitter waits for.
const maxBarriers = 8

// checkBarriers refuses a change that needs a barrier to keep the order, if that barrier can't be set or would never open.
func (a channelAPI) checkBarriers(have fsm.ChannelInfo, want *spec.Channel) *problem {
	for _, b := range a.machine.BarriersFor(want) {
		awaited := want.Name + "/" + b.Awaited
		waiting, _ := a.machine.EmitterNamed(have.Index, b.Emitter)
		_, parked := a.machine.Parked(b.AwaitedRef)

		var why string
		switch {
		case !a.machine.SetsBarriers():
			why = fmt.Sprintf("new events could overtake the backlog of emitter %s; finish the upgrade to feature level 2, which makes them "+
				"wait, or stop the producers until penstock emitter show %s has no pending events", b.Awaited, awaited)
		case parked > 0:
			why = fmt.Sprintf("to keep the order across this change, emitter %s would hold all new events behind %s; first get what "+
				"penstock dlq list %s --state parked shows delivered, or discard it", b.Emitter, humanize.Count(parked, "parked event"), awaited)
		case len(a.machine.Barriers(waiting.EmitterRef)) >= maxBarriers:
			why = fmt.Sprintf("emitter %s still waits for the backlogs from before %d earlier changes, which is the limit; let them drain",
				b.Emitter, maxBarriers)
		default:
			continue
		}

		if b.Awaited != b.Emitter {
			why += fmt.Sprintf("; if %s does not replace %s, add it in a change of its own", b.Emitter, b.Awaited)
		}
		return specConflict(why)
	}
	return nil
}

// barrierWarnings names the emitters that will hold new events after a change.
func (a channelAPI) barrierWarnings(want *spec.Channel) (out []string) {
	for _, b := range a.machine.BarriersFor(want) {
		out = append(out, fmt.Sprintf("to keep the order, emitter %s sends no new event until the present backlog of emitter %s has drained",
			b.Emitter, b.Awaited))
	}
	return out
}

// skipWarnings names the emitters whose parked events can be overtaken once the channel no longer parks.
func (a channelAPI) skipWarnings(have fsm.ChannelInfo, want *spec.Channel) (out []string) {
	if want.Order == spec.OrderNone || have.Spec.OnKeyFailure != "park" || want.OnKeyFailure == "park" {
		return nil
	}

	for _, e := range want.Emitters {
		old, _ := a.machine.EmitterNamed(have.Index, e.Name)
		if _, parked := a.machine.Parked(old.EmitterRef); parked > 0 {
			out = append(out, fmt.Sprintf("emitter %s has %s, which on_key_failure: skip lets later events overtake; "+
				"to keep the order, get what is parked delivered before this change", e.Name, humanize.Count(parked, "parked event")))
		}
	}
	return out
}

// wouldLose counts, by emitter, the pending events that a change to at-most-once gives up, because they have had an attempt.
func (a channelAPI) wouldLose(have fsm.ChannelInfo, want *spec.Channel) map[string]uint64 {
	if want.Semantics != spec.AtMostOnce || have.Spec.Semantics == spec.AtMostOnce {
		return nil
	}

	counts := map[string]uint64{}
	for _, e := range want.Emitters {
		old, _ := a.machine.EmitterNamed(have.Index, e.Name)
		if n := a.machine.AttemptedEvents(old.EmitterRef); n > 0 {
			counts[e.Name] = n
		}
	}
	return counts
}

// lossWarnings describes the result of wouldLose.
func lossWarnings(counts map[string]uint64) []string {
	var out []string
	for _, emitter := range slices.Sorted(maps.Keys(counts)) {
		out = append(out, fmt.Sprintf("emitter %s: at-most-once gives up %s as lost, because it never repeats an attempt; "+
			"let the retrying, parked or leased events finish before this change", emitter, humanize.Count(counts[emitter], "event")))
	}
	return out
}
