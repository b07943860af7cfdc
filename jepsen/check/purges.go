package check

import (
	"math"
	"slices"

	"penstock/jepsen/history"
)

func (in Input) purgesOf(emitter string) (all []history.Action) {
	for _, a := range in.Actions {
		if a.Kind == history.Purge && a.Emitter == emitter {
			all = append(all, a)
		}
	}
	return all
}

// purged returns the most events that purges have dropped at an emitter.
func (in Input) purged(emitter string) (most int) {
	for _, p := range in.purgesOf(emitter) {
		most += p.Events
	}
	return most
}

// purgeable counts the events that some purge of the emitter may have selected.
func purgeable(in Input, f *facts, e EmitterInfo, events []history.Seen) (n int) {
	purges := in.purgesOf(e.Name)
	for _, s := range events {
		v := f.fateOf(e.Channel, s.Source+" "+s.ID)
		selects := func(p history.Action) bool { return v == nil || (v.sentAt <= p.Counted && hasTypeOf(p, v)) }
		if slices.ContainsFunc(purges, selects) {
			n++
		}
	}
	return n
}

func hasTypeOf(purge history.Action, v *fate) bool {
	return purge.Type == "" || purge.Type == v.trait.Type
}

// checkPurges verifies that purged events are not sent afterwards, and that a purge takes nothing out of a batch that was sent.
// checkMissing verifies that it drops no other events.
func checkPurges(in Input, f *facts) *Result {
	r := newResult("purges")
	for _, e := range in.Emitters {
		purges := in.purgesOf(e.Name)
		for _, p := range purges {
			if p.To != math.MaxInt64 && !p.Kept {
				r.Numbers["purges"]++
				checkPurgedStayAway(r, in, f, e, p)
			}
		}

		// A plugin's batch also loses the events that it has confirmed.
		if len(purges) > 0 && e.Kind == "webhook" {
			checkBatchesStayWhole(r, in, f, e)
		}
	}
	return r.compared(int(r.Numbers["purges"]), true, noActions)
}

// mayBeLetter reports whether an event may have become a dead letter, which a purge leaves alone.
func mayBeLetter(f *facts, e EmitterInfo, event string) bool {
	return mayGiveUp(f, e, event) || mayBePoison(f, e, event)
}

func checkPurgedStayAway(r *Result, in Input, f *facts, e EmitterInfo, p history.Action) {
	// An owner learns of a purge as it does of a pause.
	busy := faultSpans(in, "")
	from := calm(busy, calm(busy, p.To)+pauseGracePeriod)

	// A selection is purged on the owner, once it has stopped.
	if p.Type != "" && !overlaps(busy, p.From, p.To) {
		from = p.To
	}

	for _, a := range in.Attempts {
		if a.Emitter != e.Name || in.since(a.At) <= from || in.mayBeCopy(a) {
			continue
		}
		for _, event := range a.Events {
			v := f.fateOf(e.Channel, event)
			covered := v != nil && v.ok > 0 && v.ackedAt < p.From && hasTypeOf(p, v)
			if covered && !mayBeLetter(f, e, event) {
				r.fail("%s was purged at %v, and sent %s at %v", e.Name, round(p.To), event, round(in.since(a.At)))
			}
		}
	}
}

func checkBatchesStayWhole(r *Result, in Input, f *facts, e EmitterInfo) {
	members := map[string][]string{} // by batch
	split := splitEvents(in)
	for _, a := range in.Attempts {
		if a.Emitter != e.Name || in.mayBeCopy(a) {
			continue
		}
		for _, event := range members[a.Batch] {
			if !slices.Contains(a.Events, event) && !mayBeLetter(f, e, event) && !split[e.Name+" "+event] {
				r.fail("%s sent the batch %s again at %v, but without %s", e.Name, a.Batch, round(in.since(a.At)), event)
			}
		}
		members[a.Batch] = a.Events
	}
}
