package api

import (
	"fmt"
	"maps"
	"slices"

	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// overtakingWarnings names the emitters whose waiting events can be overtaken after a change, although want promises an order.
func (a channelAPI) overtakingWarnings(have fsm.ChannelInfo, want *spec.Channel) []string {
	if want.Order == spec.OrderNone {
		return nil
	}

	rekeys := changesKeys(&have.Spec, want)
	stopsParking := have.Spec.OnKeyFailure == "park" && want.OnKeyFailure != "park"
	addsEmitter := slices.ContainsFunc(want.Emitters, func(e spec.Emitter) bool {
		_, exists := a.deps.Machine.EmitterNamed(have.Index, e.Name)
		return !exists && !e.Draining
	})

	var out []string
	for _, e := range want.Emitters {
		old, _ := a.deps.Machine.EmitterNamed(have.Index, e.Name)
		if old.Pending == 0 {
			continue
		}
		waiting := humanize.Count(old.Pending, "waiting event")

		// A draining emitter gets no new events, but those from a total order may lack keys and overtake each other.
		if rekeys && (!e.Draining || have.Spec.Order == spec.OrderTotal) {
			out = append(out, fmt.Sprintf("emitter %s has %s; each keeps the key that it was accepted with, or none, so later events "+
				"may overtake it; to keep the order, let the backlog drain before this change", e.Name, waiting))
		}

		if addsEmitter && e.Draining && !old.Spec.Draining {
			out = append(out, fmt.Sprintf("emitter %s still has %s, which the events of a new emitter can overtake; "+
				"if that one replaces it, let the backlog drain before this change to keep the order", e.Name, waiting))
		}

		if !stopsParking {
			continue
		}
		if _, parked := a.deps.Machine.Parked(old.EmitterRef); parked > 0 {
			out = append(out, fmt.Sprintf("emitter %s has %s, which on_key_failure: skip lets later events overtake; "+
				"to keep the order, get what is parked delivered before this change", e.Name, humanize.Count(parked, "parked event")))
		}
	}
	return out
}

// changesKeys reports whether want orders by keys that earlier events may not have. An event gets its key when it is accepted,
// and needs none unless the channel has order: key.
func changesKeys(have, want *spec.Channel) bool {
	if want.Order != spec.OrderKey {
		return false
	}

	// The pointers of key_from are relative to the elements that split selects.
	sameFields := slices.Equal(have.KeyFrom, want.KeyFrom) && (len(want.KeyFrom) == 0 || have.Split == want.Split)
	return have.Order != spec.OrderKey || !sameFields || inboundKey(have) != inboundKey(want)
}

func inboundKey(c *spec.Channel) spec.Selector {
	if c.Inbound == nil {
		return spec.Selector{}
	}
	return c.Inbound.Key
}

// wouldLose counts, by emitter, the pending events that a change to at-most-once gives up, because they have had an attempt.
func (a channelAPI) wouldLose(have fsm.ChannelInfo, want *spec.Channel) map[string]uint64 {
	if want.Semantics != spec.AtMostOnce || have.Spec.Semantics == spec.AtMostOnce {
		return nil
	}

	counts := map[string]uint64{}
	for _, e := range want.Emitters {
		old, _ := a.deps.Machine.EmitterNamed(have.Index, e.Name)
		if n := a.deps.Machine.AttemptedEvents(old.EmitterRef); n > 0 {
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
