package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/humanize"
)

// maxNamedOffsets limits the offsets that one finding names. The others take their places as those are resolved.
const maxNamedOffsets = 5

// heldOffsetFindings reports the channels whose producers have gone on past events that a restore or a recovery may have lost.
func (v *view) heldOffsetFindings() (all []apitype.Finding) {
	for _, c := range v.deps.Machine.Channels() {
		if held := v.deps.Machine.HeldOffsets(c.Name); len(held) > 0 {
			all = append(all, heldOffsetFinding(c.Name, held))
		}
	}
	return all
}

func heldOffsetFinding(channel string, held []fsm.HeldOffset) apitype.Finding {
	var named []string
	for _, o := range held[:min(len(held), maxNamedOffsets)] {
		named = append(named, fmt.Sprintf("Source %q, partition %q stays at %s, but its producer is at %s", o.Source, o.Partition, o.Stored, o.Offered))
	}
	if more := len(held) - len(named); more > 0 {
		named = append(named, "Further offsets held back: "+humanize.Number(more))
	}
	oldest := slices.MinFunc(held, func(a, b fsm.HeldOffset) int { return cmp.Compare(a.Since, b.Since) })

	// The finding has no Command, because a release that comes before the resend would let the offset jump after all.
	return offsetsHeld.of(apitype.Warning, apitype.Finding{
		Title:       "Offsets of channel " + channel + " are held back after a restore or a recovery",
		Cause:       strings.Join(named, ". "),
		Consequence: "New events are accepted, but those in between may be missing until the producer resends them.",
		Remedy: "Restart the producer, so that it resumes from the stored offset. If its offset doesn't count events, it stays held back, " +
			"so then run penstock offsets release " + channel + " --source SOURCE --partition PARTITION.",
		Since:   time.Unix(0, oldest.Since).UTC(),
		Channel: channel,
	})
}
