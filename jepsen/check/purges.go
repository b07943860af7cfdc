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
		event := s.Source + " " + s.ID
		v := f.fateOf(e.Channel, event)
		selects := func(p history.Action) bool { return v == nil || (v.sentAt <= p.Counted && purgeSelects(p, event, v)) }
		if slices.ContainsFunc(purges, selects) {
			n++
		}
	}
	return n
}

func purgeSelects(purge history.Action, event string, v *fate) bool {
	switch {
	case purge.Type != "":
		return purge.Type == v.trait.Type
	case purge.Key != "":
		return purge.Key == v.trait.Key
	}
	return purge.Event == "" || purge.Event == event
}

// takesLetters reports whether a purge also discards dead letters.
func takesLetters(purge history.Action) bool { return purge.Key != "" || purge.Event != "" }

func hasSelection(purge history.Action) bool { return purge.Type != "" || takesLetters(purge) }

// checkPurges verifies that purged events are not sent afterwards, and that a batch that was sent keeps its other events.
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

// mayBeLetter reports whether an event may have become a dead letter, which most purges leave alone.
func mayBeLetter(f *facts, e EmitterInfo, event string) bool {
	return mayGiveUp(f, e, event) || mayBePoison(f, e, event)
}

func checkPurgedStayAway(r *Result, in Input, f *facts, e EmitterInfo, p history.Action) {
	// An owner learns of a purge as it does of a pause.
	busy := faultSpans(in, "")
	from := calm(busy, calm(busy, p.To)+pauseGracePeriod)

	// A selection is purged on the owner, once it has stopped.
	if hasSelection(p) && !overlaps(busy, p.From, p.To) {
		from = p.To
	}

	for _, a := range in.Attempts {
		if a.Emitter != e.Name || in.since(a.At) <= from || in.mayBeCopy(a) {
			continue
		}
		for _, event := range a.Events {
			v := f.fateOf(e.Channel, event)
			covered := v != nil && v.ok > 0 && v.ackedAt < p.From && purgeSelects(p, event, v)
			if covered && (takesLetters(p) || !mayBeLetter(f, e, event)) {
				r.fail("%s was purged at %v, and sent %s at %v", e.Name, round(p.To), event, round(in.since(a.At)))
			}
		}
	}
}

// checkBatchesStayWhole verifies that a batch never gains an event, and loses one only by a purge while it is parked.
func checkBatchesStayWhole(r *Result, in Input, f *facts, e EmitterInfo) {
	members := map[string][]string{} // by batch
	split := splitEvents(in)
	travelsAlone := func(event string) bool { return mayBeLetter(f, e, event) || split[e.Name+" "+event] }

	for _, a := range in.Attempts {
		if a.Emitter != e.Name || in.mayBeCopy(a) {
			continue
		}

		at := in.since(a.At)
		before, sent := members[a.Batch]
		for _, event := range before {
			if !slices.Contains(a.Events, event) && !travelsAlone(event) && !mayHaveLeftParked(in, f, e, event, at) {
				r.fail("%s sent the batch %s again at %v, but without %s", e.Name, a.Batch, round(at), event)
			}
		}
		for _, event := range a.Events {
			if sent && !slices.Contains(before, event) && !travelsAlone(event) {
				r.fail("%s sent the batch %s again at %v, and added %s", e.Name, a.Batch, round(at), event)
			}
		}
		members[a.Batch] = a.Events
	}
}

// mayHaveLeftParked reports whether a purge may have taken the event out of a batch that was parked, or waited behind a stuck one.
// A destination can't tell which batches those were, because it doesn't see every failure.
func mayHaveLeftParked(in Input, f *facts, e EmitterInfo, event string, by int64) bool {
	v := f.fateOf(e.Channel, event)
	return (e.Ordered || e.Total) && slices.ContainsFunc(in.purgesOf(e.Name), func(p history.Action) bool {
		return hasSelection(p) && p.From <= by && (v == nil || purgeSelects(p, event, v))
	})
}
