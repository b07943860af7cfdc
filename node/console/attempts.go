package console

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
	"penstock/internal/loop"
)

// attemptRow is one attempt in a table.
type attemptRow struct{ apitype.Attempt }

// newestFirst turns the attempts of the API into rows.
func newestFirst(attempts []apitype.Attempt) (rows []attemptRow) {
	for _, a := range slices.Backward(attempts) {
		rows = append(rows, attemptRow{a})
	}
	return rows
}

// explainsFailure reports whether an HTTP status alone shows that an attempt failed. A 2xx status does not, although the
// body of the response may have reported a failure.
func explainsFailure(status int) bool { return status != 0 && status/100 != 2 }

// showsStatus reports whether the HTTP status agrees with the result, and so can be shown in its place.
func (a attemptRow) showsStatus() bool {
	if a.Result == apitype.AttemptDelivered {
		return a.Status/100 == 2
	}
	return explainsFailure(a.Status)
}

// Label is the status of the response, or else the result.
func (a attemptRow) Label() string {
	if a.showsStatus() {
		return fmt.Sprint(a.Status)
	}
	return capital(a.Result)
}

// Reason is the error without the status that Label shows. For a success, it describes the response instead.
func (a attemptRow) Reason() string {
	if a.Error == "" && a.Content != nil {
		return a.Content.String()
	}
	return strings.TrimPrefix(a.Error, a.Label()+" ")
}

// Tone returns the CSS class of the result.
func (a attemptRow) Tone() string {
	switch a.Result {
	case apitype.AttemptDelivered, "poison":
		return tone(a.Result)
	case "permanent":
		return "dead"
	}
	return "warn"
}

// Duration formats how long the attempt took.
func (a attemptRow) Duration() string { return brief(time.Duration(a.Took).Seconds()) }

// step describes the attempt for the timeline of an event.
func (a attemptRow) step() step {
	s := step{at: a.At, Tone: a.Tone(), Title: "Attempt", Quoted: a.Response}
	if a.Result == apitype.AttemptLease {
		received, end, _ := strings.Cut(a.Error, "; ")
		s.Title, s.Text = capital(received), humanize.Sentence(capital(end))
		return s
	}

	if a.Node != "" {
		s.Text = "It took " + a.Duration() + " and was sent from " + a.Node + "."
	}

	if a.Replay {
		s.Title = "Replay"
	}
	switch {
	case a.showsStatus():
		s.Title += fmt.Sprint(" returned ", a.Status)
	case a.Result == apitype.AttemptDelivered:
		s.Title += " succeeded"
	default:
		s.Title += " failed"
	}

	if a.Content != nil {
		s.Text += " The response had " + a.Content.String() + "."
	}
	if a.Events > 1 {
		s.Text += fmt.Sprintf(" The batch contained %d events.", a.Events)
	}
	if a.Result != apitype.AttemptDelivered {
		s.Text = capital(a.Result) + ": " + strings.TrimSuffix(a.Error, ".") + ". " + s.Text
		s.Text = strings.TrimSpace(s.Text)
	}
	return s
}

// resendAction returns the button that starts a replay job to send a delivered event to one emitter again.
func (v *visit) resendAction(channel, emitter string, at apitype.Position) action {
	return action{
		Label:   "Send again…",
		Confirm: "Send it to " + emitter,
		Denied:  v.Needs("operator", channel),
		Help: "Sends this event to " + emitter + " with its original id, even if it was cancelled or discarded. " +
			"The destination will process it, unless it deduplicates by that id and has seen it.",
		URL:     link("resend", "channel", channel, "emitter", emitter, "position", at.String(), "back", eventPage(channel, at)),
		Command: command("replay", channel+"/"+emitter, "--id", at.String(), "--wait"),
	}
}

// resendWaitTimeout is how long a click waits for the result of its job.
const resendWaitTimeout = 3 * time.Second

func (v *visit) resend() error {
	channel, emitter := v.Param("channel"), v.Param("emitter")
	at, err := apitype.ParsePosition(v.Param("position"))
	if err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}

	job, err := v.api.StartJob(v.ctx, apitype.JobRequest{
		Kind:     apitype.JobDelivered,
		Selector: apitype.Selector{Channel: channel, Emitter: emitter},
		Position: at,
		Reason:   v.field("reason"),
	})
	if err != nil {
		return err
	}

	// Only the response to the start has the warnings.
	var warnings []string
	for _, warning := range job.Warnings {
		warnings = append(warnings, capital(humanize.Sentence(warning)))
	}

	// Wait briefly for the result. A failed poll can be ignored, because the job continues regardless.
	deadline := time.Now().Add(resendWaitTimeout)
	for job.State == "running" && time.Now().Before(deadline) {
		if !loop.Sleep(v.ctx, 100*time.Millisecond) {
			break
		}
		if latest, err := v.api.Job(v.ctx, job.ID); err == nil {
			job = latest
		}
	}

	n := notice{Command: v.resendAction(channel, emitter, at).Command}
	switch {
	case job.Delivered > 0:
		n.Title = emitter + " has accepted the event"
		n.Text = strings.Join(warnings, " ")
	case job.Failed > 0:
		// The job may have failed the event without an attempt, which only the reason tells.
		n.Title, n.Tone = "The event could not be delivered to "+emitter, "dead"
		if len(job.Failures) > 0 {
			n.Text = capital(job.Failures[0].Reason)
		}
	case job.Pending > 0 && job.EndedAt == "":
		n.Title, n.Tone = "The event is on its way to "+emitter, "pending"
		n.Text = strings.Join(append(warnings, "You can follow or cancel the replay on the Jobs page."), " ")
	default:
		n.Title, n.Tone = "The event was not sent", "warn"
		n.Text = cmp.Or(job.Detail, "The emitter no longer selects it, or the log no longer has it.")
	}
	return v.done(eventPage(channel, at), n)
}
