package check

import (
	"net/http"

	"penstock/jepsen/destination"
)

// strictAttempts is the budget FourAttempts.
const strictAttempts = 4

// tried is what the destination of an emitter saw of one event.
type tried struct {
	all, refused    int // refused: it did not answer 200
	forGood, poison bool
}

// triesOf counts the attempts by emitter and event, and those of all its events by emitter alone.
func triesOf(attempts []destination.Attempt) map[string]tried {
	tries := map[string]tried{}
	for _, a := range attempts {
		for _, event := range a.Events {
			status := a.StatusOf(event)
			for _, name := range []string{a.Emitter + " " + event, a.Emitter} {
				t := tries[name]
				t.all++
				if status != http.StatusOK {
					t.refused++
				}
				t.forGood = t.forGood || status == http.StatusBadRequest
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
	case t.forGood:
		return true
	case e.Budget == Seconds:
		return f.tries[e.Name].refused > 0
	default:
		return e.Budget == FourAttempts && t.refused > 0 && t.all >= strictAttempts
	}
}

// mayBePoison reports whether the event, the emitter's filter or the destination gave a reason for poison.
func mayBePoison(f *facts, e EmitterInfo, event string) bool {
	v := f.fateOf(e.Channel, event)
	return v != nil && e.first(v)&poisons != 0 || f.tries[e.Name+" "+event].poison
}

// checkGivenUp verifies that a dead letter is justified.
func checkGivenUp(r *Result, in Input, f *facts, emitter, event, where string) {
	e, judged := in.emitter(emitter)
	switch t := f.tries[emitter+" "+event]; {
	case !judged, mayBePoison(f, e, event), mayGiveUp(f, e, event):
	case !e.GivesUp:
		r.fail("%s is a dead letter of %s (%s), which never gives up", event, emitter, where)
	default:
		r.fail("%s is a dead letter of %s (%s) after %d attempts, of which the destination refused %d", event, emitter, where, t.all, t.refused)
	}
}
