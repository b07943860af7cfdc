package check

import (
	"net/http"

	"penstock/jepsen/destination"
)

// strictAttempts is after how many attempts an emitter that gives up does so, unless one of them is refused
// for good.
const strictAttempts = 4

// tried is what the destination of an emitter saw of one event.
type tried struct {
	all, refused int // refused: it did not answer 200
	forGood      bool
}

// triesOf counts the attempts by emitter and event.
func triesOf(attempts []destination.Attempt) map[string]tried {
	tries := map[string]tried{}
	for _, a := range attempts {
		for _, event := range a.Events {
			t := tries[a.Emitter+" "+event]
			t.all++
			if a.Status != http.StatusOK {
				t.refused++
			}
			t.forGood = t.forGood || a.Status == http.StatusBadRequest
			tries[a.Emitter+" "+event] = t
		}
	}
	return tries
}

// givesUp lists the emitters that do.
func givesUp(in Input) map[string]bool {
	names := map[string]bool{}
	for _, e := range in.Emitters {
		names[e.Name] = e.GivesUp
	}
	return names
}

// checkGivenUp verifies that a dead letter is justified: its emitter gives up, and the destination rejected
// it permanently or as often as the channel allows.
func checkGivenUp(r *Result, in Input, emitter, event, where string, tries map[string]tried) {
	allowed, known := givesUp(in)[emitter]
	if !known {
		return // of an emitter that is none of the run's
	}
	t := tries[emitter+" "+event]
	switch {
	case !allowed:
		r.fail("%s is a dead letter of %s (%s), which never gives up", event, emitter, where)
	case !t.forGood && (t.refused == 0 || t.all < strictAttempts):
		r.fail("%s is a dead letter of %s (%s) after %d attempts, of which the destination refused %d", event, emitter, where, t.all, t.refused)
	}
}
