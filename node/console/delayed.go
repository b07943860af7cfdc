package console

import (
	"strings"

	"penstock/client"
	"penstock/client/apitype"
)

// shownDelayed is the number of delayed events on an emitter's page.
const shownDelayed = 10

// delayedRow is an event that is not due, with the buttons for it.
type delayedRow struct {
	apitype.DelayedEvent
	Actions []action
}

// nextDelayed returns the emitter's next delayed events. It returns none if the owner does not respond, because the page is
// still useful without them.
func (v *visit) nextDelayed(e apitype.Emitter) (rows []delayedRow) {
	if e.Delayed == 0 {
		return nil
	}

	next, _ := v.api.Delayed(v.ctx, e.Channel, client.DelayedFilter{Emitter: e.Name, Limit: shownDelayed})
	for _, d := range next {
		rows = append(rows, delayedRow{d, v.delayedActions(e.Channel, d.ID)})
	}
	return rows
}

// delayedActions returns buttons that lead back to this page.
func (v *visit) delayedActions(channel, id string) []action {
	denied := v.Needs("operator", channel)
	return []action{
		{
			Label:   "Send now…",
			URL:     link("delayed", "id", id, "do", "send", "back", v.returnAddress()),
			Denied:  denied,
			Command: command("delayed", "send", "--id", id),
			Confirm: "Send it now",
			Help:    "Sends this event now, together with any other events in its batch. They can't be cancelled afterwards.",
		},
		{
			Label:   "Cancel…",
			URL:     link("delayed", "id", id, "do", "cancel", "back", v.returnAddress()),
			Denied:  denied,
			Command: command("delayed", "cancel", "--id", id) + " --reason REASON",
			Class:   "dead",
			Confirm: "Cancel this event",
			Reason:  true,
			Help:    "Discards the event for this emitter. Other emitters still get it.",
		},
	}
}

// endDelay sends a delayed event early, or cancels it.
func (v *visit) endDelay() error {
	id, reason := v.Param("id"), v.field("reason")

	var result apitype.ActionStatus
	var err error
	switch v.Param("do") {
	case "send":
		result, err = v.api.SendDelayed(v.ctx, id, reason)
	case "cancel":
		var cancellation apitype.Cancellation
		cancellation, err = v.api.CancelDelayed(v.ctx, id, reason)
		result.Status = cancellation.Status
	default:
		err = errNoSuchAction
	}
	if err != nil {
		return err
	}

	n := notice{Quoted: result.Detail}
	switch result.Status {
	case "delivered":
		n.Title = "The event was sent early"
		n.Text = "Any other events in its batch were sent with it."
	case "not_sent":
		n.Title, n.Tone = "The event was not sent", "warn"
	case apitype.Cancelled:
		n.Title = "The event was cancelled"
	case apitype.TooLate:
		n.Title, n.Tone = "It is too late to cancel the event", "warn"
	case apitype.NotPending, "resolved":
		n.Title, n.Tone = "The event is no longer pending", "warn"
	default:
		n.Title, n.Tone = "The result: "+strings.ReplaceAll(result.Status, "_", " "), "warn"
	}
	return v.done("emitters", n)
}
