package review

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/spec"
)

// Risk is what a change may do to the pending events of one emitter. Applying the old spec again would not undo it.
type Risk struct {
	Events uint64
	Text   string // names the emitter, and counts the events
}

// Reschedules reports whether a change could send or discard pending events, so that it is worth reading the channel's ledger
// for Rescheduled.
func Reschedules(preview apitype.ChannelPreview) bool { return len(effectsByEmitter(preview)) > 0 }

// Rescheduled returns the risks of a change that may send or discard the events that are already waiting.
func Rescheduled(preview apitype.ChannelPreview, ledger apitype.Ledger) (risks []Risk) {
	effects := effectsByEmitter(preview)
	for _, e := range ledger.Emitters {
		if e.Removed || e.Pending == 0 || len(effects[e.Emitter]) == 0 {
			continue
		}

		text := fmt.Sprintf("%s/%s: %s %s", ledger.Channel, e.Emitter, humanize.Count(e.Pending, "event"), strings.Join(effects[e.Emitter], ", and "))
		risks = append(risks, Risk{e.Pending, text})
	}
	return risks
}

func effectsByEmitter(preview apitype.ChannelPreview) map[string][]string {
	effects := map[string][]string{}
	for _, change := range preview.Changes {
		emitter, field, isEmitter := splitPath("emitters", change.Path)
		if effect := effectOnPending(field, change); isEmitter && effect != "" {
			effects[emitter] = append(effects[emitter], effect)
		}
	}
	return effects
}

// effectOnPending says what a change to an emitter's field may do to its pending events, or returns "" if it is harmless.
func effectOnPending(field string, change apitype.Change) string {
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

// GivenUp returns the risks of a change to at-most-once, which gives up the events that have had an attempt.
func GivenUp(preview apitype.ChannelPreview) []Risk {
	return givenUp(preview.Name, "", preview.WouldLose)
}

// GivenUpAtMost is GivenUp for a change without a dry run. pending counts all pending events by emitter.
func GivenUpAtMost(channel string, pending map[string]uint64) []Risk {
	return givenUp(channel, "up to ", pending)
}

func givenUp(channel, qualifier string, counts map[string]uint64) (risks []Risk) {
	for _, emitter := range slices.Sorted(maps.Keys(counts)) {
		text := fmt.Sprintf("%s/%s: %s%s (retrying, parked or leased) would be given up as lost under at-most-once",
			channel, emitter, qualifier, humanize.Count(counts[emitter], "event"))
		risks = append(risks, Risk{counts[emitter], text})
	}
	return risks
}
