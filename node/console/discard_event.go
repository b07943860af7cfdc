package console

import (
	"net/http"
	"slices"

	"penstock/client/apitype"
)

// discardActions returns the buttons with which an operator discards one failed or pending event at one emitter.
func (v *visit) discardActions(state channelState, e apitype.Event, d apitype.Delivery) []action {
	a := v.operatorAction(e.Channel, action{
		Label:   "Discard…",
		Class:   "dead",
		Confirm: "Discard this event",
		Reason:  true,
		Help:    "This event will never be delivered to " + d.Emitter + ". Other emitters still get it. This cannot be undone.",
		Command: command("dlq", "discard", e.Channel+"/"+d.Emitter, "--id", e.Position.String()) + " --reason REASON",
	})
	subject := []string{"channel", e.Channel, "emitter", d.Emitter, "position", e.Position.String()}
	row := state.row(d.Emitter)

	// The id of a stuck batch stands for all of its events, so only a purge can take one of several.
	switch {
	case d.State != "pending":
		a.URL = link("drop", append(subject, "id", d.DeadLetterID)...)
	case row.Stopped():
		a.URL = link("drop", subject...)
		a.Help += " Later events with the same key are still sent once you resume the emitter."
	case d.DeadLetterID != "" && d.StuckEvents <= 1:
		a.URL = link("drop", append(subject, "id", d.DeadLetterID)...)
		a.Help += " Once it is gone, the later events of its key are sent."
	case a.Denied == "":
		a.Denied = "To discard a pending event, pause the emitter first."
		pause := v.emitterAction("pause", e.Channel, d.Emitter)
		pause.Label += " " + d.Emitter
		return []action{a, pause}
	}
	return []action{a}
}

// discardEvent discards one event: by the id of its dead letter if there is one, and otherwise by a purge of its position.
func (v *visit) discardEvent() error {
	channel, emitter := v.Param("channel"), v.Param("emitter")
	position, err := apitype.ParsePosition(v.Param("position"))

	// Without a position, the purge would take everything.
	if err != nil || position.IsZero() {
		return rejection(http.StatusBadRequest, "position: want that of an event")
	}

	var n notice
	if id := v.Param("id"); id != "" {
		n, err = v.discardLetter(channel, id)
	} else {
		n, err = v.purgeEvent(channel, emitter, position)
	}
	if err != nil {
		return err
	}
	return v.done(eventPage(channel, position), n)
}

func (v *visit) discardLetter(channel, id string) (notice, error) {
	out, err := v.api.Discard(v.ctx, apitype.ActionRequest{IDs: []string{id}, Reason: v.field("reason")})
	if err != nil {
		return notice{}, err
	}

	n := outcomeOf(channel, out.Results[0])
	n.Text = sentences(n.Text, sentences(out.Warnings...))
	return n, nil
}

func (v *visit) purgeEvent(channel, emitter string, position apitype.Position) (notice, error) {
	var total apitype.Purged
	request := apitype.PurgeRequest{PendingSelector: apitype.PendingSelector{Position: position}, Reason: v.field("reason")}
	for more := true; more; more = request.Cursor != "" {
		step, err := v.api.Purge(v.ctx, channel, emitter, request)
		if err != nil {
			return notice{}, err
		}

		total.Discarded += step.Discarded
		total.Kept += step.Kept
		total.Warnings = append(total.Warnings, step.Warnings...)
		request.Cursor = step.Next
	}

	n := notice{Title: "The event was discarded", Link: choice{Label: "Open " + emitter + " to resume it", URL: emitterPage(channel, emitter)}}
	switch {
	case total.Kept > 0:
		n.Title, n.Text = "The event was kept", "Its batch may have been sent, and can lose events only once it is parked."
	case total.Discarded == 0:
		n.Title, n.Tone = "The event is no longer pending", "warn"
	}

	n.Text = sentences(n.Text, sentences(slices.Compact(total.Warnings)...))
	if n.Text != "" {
		n.Tone = "warn"
	}
	return n, nil
}
