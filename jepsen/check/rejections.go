package check

import (
	"net/http"
	"slices"
	"time"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// checkRejections verifies that only an operator resends an event after a permanent rejection, also across a restart or a
// move. It leaves out rejections during a fault, which may never have been committed.
func checkRejections(in Input, _ *facts) *Result {
	r := newResult("rejections")
	busy := faultSpans(in, "")

	// The batch tells an event from its copies, which are deliveries of their own.
	type delivery struct{ emitter, batch, event string }
	rejections := map[delivery]destination.Attempt{}

	for _, a := range in.Attempts {
		committed := a.Until != 0 && !overlaps(busy, in.since(a.At), in.since(a.Until)+int64(5*time.Second))

		for _, event := range a.Events {
			d := delivery{a.Emitter, a.Batch, event}
			if rejection, found := rejections[d]; found && !operatorMayResend(in, rejection, a) {
				r.fail("%s sent %s again at %v, although it was rejected at %v", a.Emitter, event, round(in.since(a.At)), round(in.since(rejection.At)))
			}

			delete(rejections, d)
			if committed && a.StatusOf(event) == http.StatusBadRequest && !mayBeUnread(in, a) {
				r.Numbers["rejections"]++
				rejections[d] = a
			}
		}
	}

	return r.compared(int(r.Numbers["rejections"]), true, "no destination recorded the time of a rejection between faults")
}

// mayBeUnread reports whether a rejection may not have been attributed to its event. The response may have been lost,
// the sender may have stopped waiting for a slow one, and a sink that rejects joined batches as a whole names none of them.
func mayBeUnread(in Input, a destination.Attempt) bool {
	e, _ := in.emitter(a.Emitter)
	lost := a.Status == 0
	slow := a.Until-a.At >= int64(time.Second)
	unnamed := e.Joins && len(a.Failed) == 0
	return lost || slow || unnamed || in.mayBeCopy(a)
}

// operatorMayResend reports whether an operator may have asked for the next attempt, or cut off the rejected one.
func operatorMayResend(in Input, rejection, next destination.Attempt) bool {
	e, _ := in.emitter(next.Emitter)
	rejectedAt := in.since(rejection.At)

	return in.acted(func(a history.Action) bool {
		if a.Channel != e.Channel || a.To < rejectedAt-int64(commitTimeout) {
			return false
		}
		if slices.Contains([]history.ActionKind{history.Spec, history.Pause}, a.Kind) {
			return a.From <= in.since(rejection.Until)
		}
		if a.Kind == history.Purge && a.Emitter == e.Name { // its new epoch drops the outcomes that are not committed yet
			return a.From <= in.since(next.At)
		}
		resends := a.Receiver == e.Name || (a.Kind == history.Retry && a.Emitter == e.Name)
		return resends && a.From <= in.since(next.At)
	})
}
