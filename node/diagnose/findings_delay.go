package diagnose

import (
	"fmt"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// due counts the pending events that are not delayed.
func (e *emitter) due() uint64 { return e.Ledger.Pending - e.Delayed }

// delayFindings returns what keeps events from being sent at their time.
func (v *view) delayFindings(e *emitter, window uint64) (all []apitype.Finding) {
	if e.Ledger.Pending > 0 && e.Ledger.Accepted >= window/2 {
		info, _ := v.deps.Machine.Emitter(e.ref)
		if ahead := info.NextSeq - min(info.LowWater+1, info.NextSeq); ahead >= window/2 {
			f := windowFinding(e, ahead, window)
			f.Event = v.example(e, info.LowWater+1)
			all = append(all, windowFilling.of(severity(ahead >= window && v.isLate(e)), f))
		}
	}
	return all
}

func windowFinding(e *emitter, ahead, window uint64) apitype.Finding {
	f := apitype.Finding{
		Title:       fmt.Sprintf("%s has used %d %% of its window", e, min(100, 100*ahead/window)),
		Cause:       "The channel has accepted " + humanize.Count(ahead, "event") + " since the emitter's oldest pending one",
		Consequence: "At " + humanize.Number(window) + " the emitter sends no later event until that one is resolved.",
		Remedy:      "Get its oldest events delivered, or discard them.",
		Command:     "penstock emitter show " + e.String(),
	}
	if e.Delayed > 0 {
		f.Remedy = "Send its oldest delayed events now, or cancel them. Give long delays a channel of their own."
		f.Command = "penstock delayed list " + e.String()
	}
	return f
}
