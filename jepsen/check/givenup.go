package check

import (
	"math"
	"net/http"
)

// strictAttempts is the budget FourAttempts.
const strictAttempts = 4

// tried is what the destination of an emitter saw of one event.
type tried struct {
	all, rejected        int // rejected: it did not return 200
	permanent, poison    bool
	first, lastRejection int64 // since the start of the run
}

// triesOf counts the attempts by emitter and event, and those of all its events by emitter alone.
func triesOf(in Input) map[string]tried {
	tries := map[string]tried{}
	for _, a := range in.Attempts {
		for _, event := range a.Events {
			status := a.StatusOf(event)
			for _, name := range []string{a.Emitter + " " + event, a.Emitter} {
				t := tries[name]
				if t.all == 0 {
					t.first = in.since(a.At)
				}
				t.all++
				if status != http.StatusOK {
					t.rejected++
					t.lastRejection = in.since(max(a.At, a.Until))
				}
				t.permanent = t.permanent || status == http.StatusBadRequest
				t.poison = t.poison || status == http.StatusUnprocessableEntity
				tries[name] = t
			}
		}
	}
	return tries
}

// mayGiveUp reports whether the destination gave the emitter a reason to make a dead letter of an event.
func mayGiveUp(f *facts, e EmitterInfo, event string) bool {
	switch t := f.tries[e.Name+" "+event]; {
	case !e.GivesUp:
		return false
	case t.permanent, e.FailsUnsent:
		return true
	case e.Budget == Seconds:
		v := f.fateOf(e.Channel, event)
		return v == nil || rejectedSince(f, e.Name, v.sentAt)
	default:
		return e.Budget == FourAttempts && t.rejected > 0 && t.all >= strictAttempts
	}
}

// rejectedSince reports whether a destination has rejected anything since a time, or so shortly before that the breaker
// may still have been open.
func rejectedSince(f *facts, emitter string, since int64) bool {
	t := f.tries[emitter]
	return t.rejected > 0 && t.lastRejection >= since-recovery
}

// mayLose reports whether an at-most-once emitter had a reason to lose an event: its attempt failed, its time ended
// during an outage, or its run ended between the claim and the attempt.
func mayLose(in Input, f *facts, e EmitterInfo, event string) bool {
	v := f.fateOf(e.Channel, event)
	if v == nil || e.FailsUnsent {
		return true
	}

	attempted := f.tries[e.Name+" "+event].all > 0
	mayHaveExpired := e.Budget == Seconds && rejectedSince(f, e.Name, v.sentAt)
	return attempted || mayHaveExpired || overlaps(faultSpans(in, e.Name), v.sentAt, math.MaxInt64)
}

// mayBePoison reports whether the event, the emitter's filter or the destination gave a reason for poison. On a channel that
// parks, only an invalid event is one, or a failure from before parking began.
func mayBePoison(f *facts, e EmitterInfo, event string) bool {
	v := f.fateOf(e.Channel, event)
	if v != nil && !v.trait.Invalid && e.HoldsFailures && v.sentAt > e.HoldsFrom {
		return false
	}
	return (v != nil && e.first(v)&poisons != 0) || f.tries[e.Name+" "+event].poison
}

// checkGivenUp verifies that a dead letter is justified.
func checkGivenUp(r *Result, in Input, f *facts, emitter, event, where string) {
	e, judged := in.emitter(emitter)
	switch t := f.tries[emitter+" "+event]; {
	case !judged, mayBePoison(f, e, event), mayGiveUp(f, e, event):
	case !e.GivesUp:
		r.fail("%s is a dead letter of %s (%s), which never gives up", event, emitter, where)
	default:
		r.fail("%s is a dead letter of %s (%s) after %d attempts, of which the destination rejected %d", event, emitter, where, t.all, t.rejected)
	}
}
