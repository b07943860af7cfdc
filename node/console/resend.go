package console

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/internal/loop"
)

// resendAction returns the button that starts a replay job to send a finished event to one emitter again.
func (v *visit) resendAction(state channelState, channel, emitter string, at apitype.Position) action {
	a := v.operatorAction(channel, action{
		Label:   "Send again…",
		Confirm: "Send it to " + emitter,
		Help: "Sends this event to " + emitter + " with its original id, even if it was cancelled or discarded. " +
			"The destination will process it, unless it deduplicates by that id and has seen it.",
		URL:     link("resend", "channel", channel, "emitter", emitter, "position", at.String()),
		Command: resendCommand(channel, emitter, at),
	})

	if declared := emitterIn(state.spec, emitter); declared.Delays() {
		a.Help += " If it isn’t due yet, a copy is scheduled instead."
	}

	if state.row(emitter).Stopped() {
		a.Help += " The replay waits until the emitter is resumed."
	}

	a.deny(state.whyNoResend(emitter))
	return state.jobAction(emitter, a)
}

func resendCommand(channel, emitter string, at apitype.Position) string {
	return command("replay", channel+"/"+emitter, "--id", at.String(), "--wait")
}

func (v *visit) resend() error {
	channel, emitter := v.Param("channel"), v.Param("emitter")
	at, err := apitype.ParsePosition(v.Param("position"))
	if err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}

	started, err := v.startJob(apitype.JobRequest{
		Kind:     apitype.JobDelivered,
		Selector: apitype.Selector{Channel: channel, Emitter: emitter},
		Position: at,
		Reason:   v.field("reason"),
	})
	if err != nil {
		return err
	}

	var n notice
	switch job := v.awaitBriefly(started); {
	case job.Delivered > 0:
		n = v.resentNotice(channel, emitter, at)
		n.Text = sentences(n.Text, sentences(started.Warnings...))
	case job.Failed > 0:
		// The job may have failed the event without an attempt, which only the reason tells.
		n = notice{Title: "The event could not be delivered to " + emitter, Tone: "dead", Link: jobLink(job)}
		if len(job.Failures) > 0 {
			n.Text = sentences(job.Failures[0].Reason)
		}
	case job.Pending > 0 && job.EndedAt == "":
		n = notice{Title: "The event has not been delivered to " + emitter + " yet", Tone: "pending", Link: jobLink(job)}
		n.Text = sentences("Its job is "+cmp.Or(job.Detail, job.State), sentences(started.Warnings...))
	default:
		n = notice{Title: "The event was not sent", Tone: "warn"}
		n.Text = sentences(cmp.Or(job.Detail, "The emitter no longer selects it, or the log no longer has it."))
	}

	n.Command = resendCommand(channel, emitter, at)
	return v.done(eventPage(channel, at), n)
}

const (
	// resendWaitTimeout is how long a click waits for the result of its job.
	resendWaitTimeout = 3 * time.Second
	jobPollInterval   = 100 * time.Millisecond
)

// awaitBriefly returns the latest state of a job. It ignores a failed poll, because the job continues regardless.
func (v *visit) awaitBriefly(job apitype.Job) apitype.Job {
	deadline := time.Now().Add(resendWaitTimeout)
	for job.State == "running" && time.Now().Before(deadline) && loop.Sleep(v.ctx, jobPollInterval) {
		if latest, err := v.api.Job(v.ctx, job.ID); err == nil {
			job = latest
		}
	}
	return job
}

// resentNotice says what has become of an event that a job counts as delivered. Only its attempt tells whether it was sent, or
// is waiting as a copy.
func (v *visit) resentNotice(channel, emitter string, at apitype.Position) notice {
	e, _ := v.api.EventAt(v.ctx, channel, at, 0) // Without the event, the notice says less.

	var last apitype.Attempt
	if i := slices.IndexFunc(e.Deliveries, func(d apitype.Delivery) bool { return d.Emitter == emitter }); i >= 0 {
		last = e.Deliveries[i].LastAttempt()
	}

	switch {
	case !last.Replay || last.Node == "" || last.Result != apitype.AttemptDelivered:
		return notice{Title: "The replay has passed the event on to " + emitter, Text: "Its attempt could not be looked up.", Tone: "pending"}
	case last.Deferred != nil:
		return deferralNotice(channel, "The event", *last.Deferred)
	}
	return notice{Title: emitter + " has accepted the event"}
}
