package check

import (
	"slices"

	"penstock/jepsen/destination"
)

// Transform is the transform of one version of an emitter's spec. The zero value is none.
type Transform struct {
	LeavesOut []string // fields of the data, sorted
	Strict    bool     // it fails for a garbled event
}

// wasStrict reports whether any transform of the emitter fails for garbled events.
func (e EmitterInfo) wasStrict() bool {
	return slices.ContainsFunc(e.Selections, func(s Selection) bool { return s.Transform.Strict })
}

// transforms reports whether the emitter had a transform at any time.
func (e EmitterInfo) transforms() bool {
	return slices.ContainsFunc(e.Selections, func(s Selection) bool { return s.Transform.LeavesOut != nil })
}

// checkTransforms verifies that each event arrives with the fields of a transform of that time, and that no event joins a
// batch which the destination has kept. The destination would drop that attempt as a duplicate, and the event would
// count as delivered.
func checkTransforms(in Input, f *facts) *Result {
	r := newResult("transforms")
	busy := faultSpans(in, "")
	kept := map[string][]string{} // by emitter and webhook id: the events of the first attempt that was kept
	for _, a := range in.Attempts {
		e, judged := in.emitter(a.Emitter)
		if !judged {
			continue
		}

		at := in.since(a.At)
		for _, event := range a.Events {
			// An owner finishes its attempts under the earlier spec. One that suffers from a fault may not know the new one.
			from := at - recovery
			if v := f.fateOf(e.Channel, event); v != nil && overlaps(busy, from, at) {
				from = v.sentAt - recovery
			}
			if !e.mayLeaveOut(a.Lacks[event], from, at) {
				r.fail("%s got %s without %v at %v, which none of its transforms of that time gives", e.Name, event, a.Lacks[event], round(at))
			}
		}

		if e.transforms() {
			r.Numbers["events"] += int64(len(a.Events))
		}
		checkKeptBatch(r, in, f, e, a, kept)
	}

	return r.compared(int(r.Numbers["events"]), true, "no emitter of the workload has a transform")
}

func (e EmitterInfo) mayLeaveOut(fields []string, from, to int64) bool {
	if e.Selections == nil {
		return len(fields) == 0
	}
	return slices.ContainsFunc(e.Selections, func(s Selection) bool {
		return s.From <= to && from <= s.Until && slices.Equal(s.Transform.LeavesOut, fields)
	})
}

func checkKeptBatch(r *Result, in Input, f *facts, e EmitterInfo, a destination.Attempt, kept map[string][]string) {
	if e.Kind != "webhook" || !a.Kept || in.mayBeCopy(a) {
		return
	}

	name := e.Name + " " + a.WebhookID
	if kept[name] == nil {
		kept[name] = a.Events
	}

	for _, event := range a.Events {
		if v := f.fateOf(e.Channel, event); v != nil && v.trait.Garbled && !slices.Contains(kept[name], event) {
			r.fail("%s got %s under the id %s, which it had kept without that event", e.Name, event, a.WebhookID)
		}
	}
}
