package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// attemptTimeLayout is the layout for the time of an attempt. It has milliseconds, because attempts follow each other closely.
const attemptTimeLayout = "2006-01-02T15:04:05.000Z07:00"

// attemptResult describes how an attempt ended, for example "delivered, status 200, 512 bytes of text/html".
func attemptResult(a apitype.Attempt) string {
	text := a.Result
	switch {
	case a.Deferred != nil:
		text = a.Deferred.String()
	case a.Error != "":
		text = failureText(a.Result, a.Status, a.Error)
	case a.Status != 0:
		text += fmt.Sprint(", status ", a.Status)
	}

	if a.Content != nil {
		text += ", " + a.Content.String()
	}
	if a.Replay {
		text += " (a replay)"
	}
	return text
}

// printAttempts prints the attempts of one delivery.
func printAttempts(w io.Writer, d apitype.Delivery) {
	if d.Kind != "" {
		row(w, "  destination:", strings.TrimSpace(d.Kind+" "+d.Destination))
	}

	for _, a := range d.RecentAttempts {
		switch at := a.At.Format(attemptTimeLayout); {
		case a.Result == apitype.AttemptLease: // A lease is not a failure.
			row(w, "  receive:", at+": "+a.Error)
		case a.Node == "":
			row(w, "  attempt:", at+": "+attemptResult(a))
		default:
			row(w, "  attempt:", fmt.Sprintf("%s from %s, %s: %s", at, a.Node, a.Took, attemptResult(a)))
		}
	}

	if d.ForgottenAttempts() > 0 {
		row(w, "  not listed:", humanize.Count(d.ForgottenAttempts(), "attempt")+"; a node remembers only its latest attempts, and forgets them when it restarts")
	}
}

// attempts adds the recent attempts of an emitter.
func (p *page) attempts(all []apitype.Attempt) {
	if len(all) == 0 {
		return
	}

	table := func(w io.Writer) {
		row(w, "ATTEMPT", "TOOK", "EVENTS", "FIRST EVENT", "POSITION", "NODE", "RESULT")
		for _, a := range all {
			// Once the log no longer has the event, only its position identifies it.
			first := cmp.Or(a.EventID, a.Position.String())
			row(w, a.At.Format(attemptTimeLayout), a.Took, a.Events, first, a.Position, a.Node, attemptResult(a))
		}
	}
	p.table(wideOnly(p.format, table, "POSITION"), "NODE", "EVENTS")
}
