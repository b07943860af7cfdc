package console

import (
	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
)

// shownDelayed is the number of delayed events on an emitter's page.
const shownDelayed = 10

// delayedRow is an event that is not due, with the buttons for it.
type delayedRow struct {
	apitype.DelayedEvent
	Actions []action
}

// nextDelayed returns the emitter's next delayed events.
func (v *visit) nextDelayed(state channelState, e apitype.Emitter) (rows []delayedRow) {
	if e.Delayed == 0 || e.Ledger.Stopped() || v.Leaderless {
		return nil
	}

	noteGap := func([]string) {
		v.Gaps = append(v.Gaps, "The list of delayed events may be incomplete, because the emitter hasn’t read all of its backlog yet.")
	}
	next, err := v.api.Delayed(v.ctx, e.Channel, client.DelayedFilter{Emitter: e.Name, Limit: shownDelayed, OnWarnings: noteGap})
	if !v.loaded("The delayed events", err) {
		return nil
	}

	for _, d := range next {
		rows = append(rows, delayedRow{d, v.delayedActions(state, e.Channel, e.Name, d.ID)})
	}
	return rows
}

// delayedActions returns buttons that lead back to this page.
func (v *visit) delayedActions(state channelState, channel, emitter, id string) []action {
	send := v.operatorAction(channel, action{
		Label:   "Send now…",
		URL:     link("delayed", "channel", channel, "id", id, "do", "send", "back", v.returnAddress()),
		Command: command("delayed", "send", "--id", id),
		Confirm: "Send it now",
		Help:    "Sends this event now. It can’t be cancelled afterwards.",
	})
	if emitterIn(state.spec, emitter).Batch.Events != 1 {
		send.URL += "&batched=1"
		send.Help = "Sends this event now, together with any other events in its batch. They can’t be cancelled afterwards."
	}

	if order := state.spec.Order; order != "" && order != spec.OrderNone {
		send.deny("It would overtake earlier events of this ordered channel.")
	}
	send.deny(whyStopped(state.row(emitter)))

	cancel := v.operatorAction(channel, action{
		Label:   "Cancel…",
		URL:     link("delayed", "channel", channel, "id", id, "do", "cancel", "back", v.returnAddress()),
		Command: command("delayed", "cancel", "--id", id) + " --reason REASON",
		Class:   "dead",
		Confirm: "Cancel this event",
		Reason:  true,
		Help:    "Discards the event for this emitter. Other emitters still get it.",
	})
	return []action{send, cancel}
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

	// Unlike a resolved dead letter, a resolved delayed event may have failed.
	if result.Status == "resolved" {
		result.Status = apitype.NotPending
	}

	n := outcomeOf(v.Param("channel"), result)
	if result.Status == "delivered" && v.Param("batched") != "" {
		n.Text = sentences(n.Text, "Any other events in its batch went with it.")
	}
	return v.done("emitters", n)
}
