package check

import (
	"math"
	"slices"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// checkDiscards verifies that a job sends no event that was purged, discarded or expired, unless it names that event or asks for
// such events, and that the number which it leaves out agrees with the ledger.
func checkDiscards(in Input, f *facts) *Result {
	r := newResult("discards")
	for _, e := range in.Emitters {
		checkDiscardedStayAway(r, in, f, e)
	}
	for _, a := range in.Actions {
		if a.Job != nil {
			checkLeftOut(r, in, f, a)
		}
	}
	return r.compared(int(r.Numbers["left out"]), true, "no job met a discarded event")
}

func checkDiscardedStayAway(r *Result, in Input, f *facts, e EmitterInfo) {
	busy := faultSpans(in, "")
	noticed := func(a history.Action) int64 { return calm(busy, calm(busy, a.To)+pauseGracePeriod) }

	letters := discardedLetters(in, f, e)
	purges := slices.DeleteFunc(in.purgesOf(e.Name), func(p history.Action) bool { return p.To == math.MaxInt64 || p.Kept })
	kept := map[string]bool{}

	for _, a := range in.Attempts {
		if a.Emitter != e.Name {
			continue
		}

		at, byJob := in.since(a.At), in.mayBeCopy(a)
		for _, event := range a.Events {
			if d, ok := letters[event]; ok && at > noticed(d) && !in.maySendDiscarded(a, d.To) {
				r.fail("%s discarded %s at %v, and sent it at %v", e.Name, event, round(d.To), round(at))
			}

			// Such an event can only have been resolved by a purge or by its expiry.
			v := f.fateOf(e.Channel, event)
			if !byJob || v == nil || v.ok == 0 || kept[event] || !owes(f, e, event) || mayBeLetter(f, e, event) {
				continue
			}
			for _, p := range purges {
				if v.ackedAt < p.From && purgeSelects(p, event, v) && at > noticed(p) && !in.maySendDiscarded(a, p.To) {
					r.fail("%s was purged at %v, and a job sent %s at %v", e.Name, round(p.To), event, round(at))
				}
			}
			if _, late := isLate(in, f, e, a); late && !in.maySendDiscarded(a, math.MaxInt64) {
				r.fail("%s had expired at %s, and a job sent it at %v", event, e.Name, round(at))
			}
		}

		for _, event := range a.KeptEvents() {
			kept[event] = true
		}
	}
}

// discardedLetters returns the action that has certainly discarded each of an emitter's events.
func discardedLetters(in Input, f *facts, e EmitterInfo) map[string]history.Action {
	byEvent := map[string]history.Action{}
	for _, a := range in.Actions {
		if a.Kind != history.Discard || a.Emitter != e.Name || a.To == math.MaxInt64 {
			continue
		}
		for _, s := range f.due(e.Channel) {
			if slices.Contains(a.Letters, s.Position) {
				byEvent[s.Source+" "+s.ID] = a
			}
		}
	}
	return byEvent
}

// maySendDiscarded reports whether an attempt may belong to a job that need not leave out an event which was discarded by then.
func (in Input) maySendDiscarded(attempt destination.Attempt, discardedBy int64) bool {
	at := in.since(attempt.At)
	return in.acted(func(job history.Action) bool {
		if job.Receiver != attempt.Emitter || at < job.From || at-int64(commitTimeout) > job.To {
			return false
		}

		// Below feature level 2, only a range is refused, and only for what was discarded before it.
		unchecked := job.BelowLevel2 && (job.Kind == history.LettersJob || job.From < discardedBy)
		return job.IncludeCancelled || job.Position != "" || unchecked
	})
}

// checkLeftOut compares the discarded events that a job has left out with those in the ledger.
func checkLeftOut(r *Result, in Input, f *facts, job history.Action) {
	j := job.Job
	r.Numbers["left out"] += int64(j.Discarded)

	e, _ := in.emitter(job.Receiver)
	final, found := rowOf(in, e)
	asked := job.IncludeCancelled || job.Position != ""
	if j.Discarded > j.Skipped || (asked && j.Discarded > 0) || (found && uint64(j.Discarded) > final.Discarded) {
		r.fail("a %s for %s has left out too many events, of %d discarded ones: %+v", job.Kind, e.Name, final.Discarded, *j)
	}

	coversAll := job.Kind == history.DeliveredJob && j.State == "done" && j.Gone+j.Expired == 0 && !f.trimmed && !e.everSelects()
	if coversAll && !asked && !job.BelowLevel2 && j.Discarded < job.DiscardedBefore {
		r.fail("%s had discarded %d events, but a %s has left out fewer: %+v", e.Name, job.DiscardedBefore, job.Kind, *j)
	}
}
