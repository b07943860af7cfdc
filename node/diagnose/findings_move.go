package diagnose

import (
	"cmp"
	"time"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/humanize"
)

// moveStuckAfter is how long a move task may make no progress, in addition to the wait that its rate requires. It is longer
// than a failover.
const moveStuckAfter = time.Minute

// moveFinding reports a move task that makes no progress. A paused one counts too, because it keeps events from the workers.
func (v *view) moveFinding(e *emitter) (apitype.Finding, bool) {
	j, ok := v.deps.Machine.JobOf(e.ref)
	if !ok || !j.Move || v.now.Sub(time.Unix(0, j.Progressed)) < moveStuckAfter+time.Duration(j.Interval) {
		return apitype.Finding{}, false
	}

	f := apitype.Finding{
		Title:       "The move task of " + e.String() + " is stuck with " + humanize.Count(j.Pending(), "event"),
		Since:       time.Unix(0, j.Progressed).UTC(),
		Consequence: "The events stay in this queue, and its workers do not get them.",
		Command:     "penstock job show " + j.Name(),
	}

	switch {
	case j.State == command.JobPaused:
		f.Cause = "The task is paused"
		f.Remedy = "Resume the task, or cancel it."
	case e.Ledger.Paused:
		f.Cause = "The queue is paused"
		f.Remedy = "Resume the queue, or cancel the task."
	default:
		f.Cause = "The copies cannot be added to " + cmp.Or(j.Destination, "a source queue") + ", which is probably full"
		f.Remedy = "Let workers empty that queue, or cancel the task. The log of this queue's owner has the error."
	}
	return moveStuck.of(apitype.Warning, f), true
}
