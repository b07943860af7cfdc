package check

import (
	"time"

	"penstock/jepsen/history"
)

// Recovery is an operator's repair of one mistake, on a channel of its own: a correction, and then a replay job that is
// meant to cover all of the channel's events. The destination rejects only the events with a Trouble, which stay pending.
type Recovery struct {
	Name      string
	Order     string        // of the channel
	Delay     time.Duration // of its only emitter
	Selection Selection     // after the correction
	Events    []RecoveredEvent

	From       int64 // when the correction began
	Reschedule bool
	Job        history.Job // after its end
	// Arrivals has the time at which each event first arrived after From, by id. It was read when nothing more was on its way.
	Arrivals map[string]int64

	// Unasked is an earlier job, if there was one, over Purged events that it did not ask for.
	Unasked *history.Job
	Purged  int
}

// RecoveredEvent is one event of a Recovery. They are listed in the order of the log.
type RecoveredEvent struct {
	ID              string
	Trait           history.Trait
	SentAt, AckedAt int64
}

// checkRecoveries verifies that a replay sends each event that the corrected emitter selects, unless it reports the event
// as failed or gone. It may count one as failed only if that is not due, or would overtake a pending one.
func checkRecoveries(in Input, _ *facts) *Result {
	r := newResult("recoveries")
	for _, rec := range in.Recoveries {
		checkRecovery(r, rec)
	}
	return r.compared(int(r.Numbers["arrived"]), true, noActions)
}

func checkRecovery(r *Result, rec Recovery) {
	var missing []string
	mayFail := 0
	pendingKeys := map[string]bool{}

	for _, e := range rec.Events {
		at, arrived := rec.Arrivals[e.ID]
		if rec.Selection.decide(e.Trait) != sends {
			if arrived {
				r.fail("%s got %s %+v, which it does not select", rec.Name, e.ID, e.Trait)
			}
			continue
		}
		if e.Trait.Trouble != "" {
			pendingKeys[e.Trait.Key] = true
			continue
		}

		behindPending := (rec.Order == "key" && pendingKeys[e.Trait.Key]) || (rec.Order == "total" && len(pendingKeys) > 0)
		mayBeEarly := rec.Delay > 0 && rec.From < e.AckedAt+int64(rec.Delay)+clockError(rec.From)
		if behindPending || (mayBeEarly && !rec.Reschedule) {
			mayFail++
		}

		switch due := e.SentAt + int64(rec.Delay); {
		case !arrived:
			missing = append(missing, e.ID)
		case behindPending:
			r.fail("%s got %s, which has overtaken a pending event", rec.Name, e.ID)
		case at+clockError(at) < due:
			r.fail("%s got %s at %v, although it was not due before %v", rec.Name, e.ID, round(at), round(due))
		default:
			r.Numbers["arrived"]++
		}
	}

	if j := rec.Unasked; j != nil && (j.Delivered > 0 || j.Discarded+j.Gone+j.Expired < rec.Purged) {
		r.fail("a replay for %s has not left out its %d purged events: %+v", rec.Name, rec.Purged, *j)
	}

	switch j := rec.Job; {
	case j.State != "done":
		r.fail("the replay for %s did not finish: %+v", rec.Name, j)
	case len(missing) > j.Failed+j.Gone+j.Expired:
		r.fail("the replay for %s is done, but %d events have not arrived, such as %s: %+v", rec.Name, len(missing), missing[0], j)
	case j.Failed > mayFail:
		r.fail("the replay for %s counts events as failed, although only %d had a reason: %+v", rec.Name, mayFail, j)
	}
}
