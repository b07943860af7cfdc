package console

import (
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// subjectOf returns the beginning of a sentence about the events of a result.
func subjectOf(result apitype.ActionStatus) string {
	if result.Events > 1 {
		return "The batch of " + humanize.Count(result.Events, "event")
	}
	return "The event"
}

// outcomeOf describes the result of a replay, a discard or a cancellation of one event, or of its batch.
func outcomeOf(channel string, result apitype.ActionStatus) notice {
	subject := subjectOf(result)
	if result.Deferred != nil {
		return deferralNotice(channel, subject, *result.Deferred)
	}

	n := notice{Tone: "warn", Quoted: result.Detail}
	switch result.Status {
	case "delivered":
		n.Title, n.Tone = subject+" was sent, and the destination accepted it", "delivered"
	case "discarded":
		return notice{Title: subject + " was discarded"}
	case apitype.Cancelled:
		return notice{Title: subject + " was cancelled"}
	case "failed":
		n.Title, n.Tone = subject+" was sent, but the attempt failed", "dead"
	case "not_sent", "forbidden":
		n.Title = subject + " was not sent"
	case "filtered":
		n.Title = subject + " was closed without being sent, because the emitter doesn’t select it"
	case "in_progress":
		n.Title = subject + " is already being sent, so this request changed nothing"
	case apitype.TooLate:
		n.Title = "It is too late to cancel the event, so it may still arrive"
	case "not_found":
		n.Title = "No such dead letter was found, so this request changed nothing"
	case apitype.NotPending:
		n.Title = subject + " is no longer pending, so this request changed nothing"
		n.Text = "It was delivered, filtered or discarded, or it may be a dead letter, which a replay can still send."
	case "resolved":
		return notice{Tone: "warn", Title: subject + " was already delivered or discarded, so this request changed nothing"}
	default:
		n.Title = "This action may or may not have succeeded"
		n.Text = "Check the event’s page before you try again."
	}
	return n
}

// deferralNotice describes events that a replay has left waiting.
func deferralNotice(channel, subject string, d apitype.Deferral) notice {
	n := notice{Tone: "pending", Title: subject + " is in the queue", Text: "It waits there until a worker receives it."}
	if !d.DueAt.IsZero() {
		n.Title = subject + " is scheduled for " + dueTime(d)
		n.Text = "Nothing has been sent yet, because it isn’t due."
	}

	n.Link = copyLink(channel, d)
	return n
}

func dueTime(d apitype.Deferral) string { return d.DueAt.UTC().Format(time.DateTime) + " UTC" }

// copyLink returns the link to the copy that waits, whose page can cancel it. It is empty if there is no copy.
func copyLink(channel string, d apitype.Deferral) choice {
	if d.Copy.IsZero() {
		return choice{}
	}
	return choice{Label: "Open the copy", URL: eventPage(channel, d.Copy)}
}
