package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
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
	switch {
	case a.Deferred != nil && a.Deferred.DueAt.IsZero():
		return "Queued"
	case a.Deferred != nil:
		return "Scheduled"
	case a.showsStatus():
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
	if a.Deferred != nil {
		return "pending"
	}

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

// step describes the attempt for the timeline of an event in the channel.
func (a attemptRow) step(channel string) step {
	s := step{at: a.At, Tone: a.Tone(), Title: "Attempt", Quoted: a.Response}
	if a.Result == apitype.AttemptLease {
		received, end, _ := strings.Cut(a.Error, "; ")
		s.Title, s.Text = capital(received), humanize.Sentence(capital(end))
		return s
	}

	if d := a.Deferred; d != nil {
		s.Title, s.Link = "Replay put it into the queue", copyLink(channel, *d)
		if !d.DueAt.IsZero() {
			s.Title = "Replay scheduled it for " + dueTime(*d)
		}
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
