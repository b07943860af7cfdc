package diagnose

import (
	"fmt"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/humanize"
)

// barrierOf returns the first barrier that holds events of the emitter.
func (v *view) barrierOf(e *emitter) (fsm.Barrier, bool) {
	for _, b := range v.deps.Machine.Barriers(e.ref) {
		if b.After < e.channel.Seq && !e.declared.Draining {
			return b, true
		}
	}
	return fsm.Barrier{}, false
}

// barrierDelay explains why the events from after a change aren't sent yet.
func (v *view) barrierDelay(e *emitter, b fsm.Barrier) delay {
	awaited := e.Channel + "/" + b.Awaited
	d := delay{
		detail:  "it waits for the backlog from before a change",
		cause:   "The channel's order keys have changed, so it first has to finish the events that were accepted before",
		remedy:  "No action is needed while that backlog drains.",
		command: "penstock emitter show " + awaited,
	}
	if b.Awaited != e.Name {
		d.cause = fmt.Sprintf("It replaces %s, which first has to finish the events that were accepted before", awaited)
		d.remedy += " If it never will, purge " + awaited + " or remove it."
	}

	info, _ := v.deps.Machine.Emitter(b.AwaitedRef)
	_, parked := v.deps.Machine.Parked(b.AwaitedRef)
	switch {
	case info.OwnPause:
		d.cause += ", and is paused"
		d.remedy = "Resume " + awaited + ", or purge the events that it should not send."
		d.command = "penstock emitter resume " + awaited
	case parked > 0:
		d.cause += ", and has " + humanize.Count(parked, "parked event")
		d.remedy = "Replay or discard the parked events, because they now hold up every key."
		d.command = "penstock dlq " + awaited
	case info.Spec.Queue != nil:
		d.remedy = "Keep workers on the queue " + info.Spec.Queue.Name + " until they have finished that backlog, or purge it."
	}
	return d
}

// barrierFinding is critical if the barrier won't open without an operator.
func (v *view) barrierFinding(e *emitter, b fsm.Barrier) apitype.Finding {
	d := v.barrierDelay(e, b)
	parked, _ := v.deps.Machine.Parked(b.AwaitedRef)

	return awaitsBacklog.of(severity(parked > 0), apitype.Finding{
		Title:       e.String() + " holds its new events to keep the order",
		Cause:       d.cause,
		Consequence: "No event from after the change is sent until then.",
		Remedy:      d.remedy,
		Command:     d.command,
	})
}
