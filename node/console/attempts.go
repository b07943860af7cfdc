package console

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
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

// explainsFailure reports whether a status can stand for a failure. A 2xx cannot, although its body may have reported one.
func explainsFailure(status int) bool { return status != 0 && status/100 != 2 }

// showsStatus reports whether the status agrees with the result, so that it can stand for it.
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

// Reason is the error without the status that Label shows.
func (a attemptRow) Reason() string { return strings.TrimPrefix(a.Error, a.Label()+" ") }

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

// Duration writes how long the attempt took.
func (a attemptRow) Duration() string { return brief(time.Duration(a.Took).Seconds()) }

// step describes the attempt for the timeline of an event.
func (a attemptRow) step() step {
	s := step{at: a.At, Tone: a.Tone(), Title: "An attempt", Text: "It took " + a.Duration() + ", from " + a.Node + "."}
	if a.Replay {
		s.Title = "A replay"
	}
	switch {
	case a.showsStatus():
		s.Title += fmt.Sprint(" got ", a.Status)
	case a.Result == apitype.AttemptDelivered:
		s.Title += " succeeded"
	default:
		s.Title += " failed"
	}
	if a.Events > 1 {
		s.Text += fmt.Sprintf(" It had %d events.", a.Events)
	}
	if a.Result != apitype.AttemptDelivered {
		s.Text = capital(a.Result) + ": " + strings.TrimSuffix(a.Error, ".") + ". " + s.Text
	}
	return s
}

// attemptSteps joins the two records of a delivery's attempts. The recent attempts have the durations and the successes.
// The failures have the destination's responses, and those of a dead letter outlast a restart. A failure bears the time
// at which it was noted, so it belongs to the last failed attempt that began before it.
func attemptSteps(recent []apitype.Attempt, failures []apitype.Failure) (steps []step) {
	for _, a := range recent {
		steps = append(steps, attemptRow{a}.step())
	}
	for _, f := range failures {
		match := -1
		for i, a := range recent {
			if a.Result != apitype.AttemptDelivered && !a.At.After(parseTime(f.At)) {
				match = i
			}
		}
		if match >= 0 && f.Class != "lease" && recent[match].Status == f.Status {
			steps[match].Quoted = cmp.Or(f.Response, steps[match].Quoted)
		} else {
			steps = append(steps, failureStep(f))
		}
	}
	return steps
}

// resendAction sends a delivered event to one emitter again, as a replay job.
func (v *visit) resendAction(channel, emitter string, at apitype.Position) action {
	return action{
		Label: "Send again…", Confirm: "Send it to " + emitter, Denied: v.Needs("operator", ""),
		Help:    emitter + " gets this event once more, with the same id. A destination that remembers ids ignores it.",
		URL:     link("resend", "channel", channel, "emitter", emitter, "position", at.String(), "back", eventPage(channel, at)),
		Command: command("replay", "--channel", channel, "--emitter", emitter, "--position", at.String(), "--wait"),
	}
}

// resendWithin is how long a click waits for the result of its job.
const resendWithin = 3 * time.Second

func (v *visit) resend() error {
	channel, emitter := v.Param("channel"), v.Param("emitter")
	at, err := apitype.ParsePosition(v.Param("position"))
	if err != nil {
		return rejection(http.StatusBadRequest, err.Error())
	}
	job, err := v.api.StartJob(v.ctx, apitype.JobRequest{
		Kind: apitype.JobDelivered, Selector: apitype.Selector{Channel: channel, Emitter: emitter}, Position: at, Reason: v.field("reason"),
	})
	if err != nil {
		return err
	}
	for end := time.Now().Add(resendWithin); job.State == "running" && time.Now().Before(end) && loop.Sleep(v.ctx, 100*time.Millisecond); {
		if now, err := v.api.Job(v.ctx, job.ID); err == nil { // the job goes on in any case
			job = now
		}
	}
	n := notice{Command: v.resendAction(channel, emitter, at).Command}
	switch {
	case job.Delivered > 0:
		n.Title = emitter + " has accepted the event again"
	case job.Failed > 0:
		n.Title, n.Tone = "The event was sent again, and has failed", "dead"
	case job.Pending > 0 && job.EndedAt == "":
		n.Title, n.Tone, n.Text = "The event is on its way to "+emitter, "pending", "A job sends it. You can follow or cancel that under Jobs."
	default:
		n.Title, n.Tone = "The event was not sent", "warn"
		n.Text = cmp.Or(job.Detail, "The emitter no longer selects it, or the log no longer has it.")
	}
	return v.done(eventPage(channel, at), n)
}
