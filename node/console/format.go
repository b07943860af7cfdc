package console

import (
	"html/template"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

var functions = template.FuncMap{
	"link":      link,
	"command":   command,
	"static":    func(name string) string { return link(name, "v", staticVersion()) },
	"number":    humanize.Number[uint64],
	"count":     humanize.Count[uint64],
	"rate":      humanize.Rate,
	"bytes":     humanize.Bytes,
	"seconds":   humanize.Seconds,
	"sentence":  humanize.Sentence,
	"sentences": sentences,
	"capital":   capital,
	"shorten":   humanize.Ellipsize,
	"join":      strings.Join,
	"brief":     brief,
	"tone":      tone,
	"ledgerBar": ledgerBar,
	"jobBar":    jobBar,
	"hourBars":  hourBars,
	"role":      humanize.Role,
	"phrases":   phrases,
	"time":      parseTime,
	"list":      func(items ...any) []any { return items },
	"summarize": summarize,
	"add":       func(a, b uint64) uint64 { return a + b },
	"unsigned":  func(n int) uint64 { return uint64(n) },
}

// tone returns the CSS class of a state. A state has the same colour on every page.
func tone(state string) string {
	switch state {
	case "delivered", apitype.EmitterOK, apitype.NodeReady, "done", "success":
		return "delivered"
	case "pending", "retrying", "running", "starting", "waiting":
		return "pending"
	case "dead", "lost", apitype.EmitterDown, apitype.EmitterBlocked, apitype.EmitterDropping, apitype.NodeSilent, apitype.Critical, "aborted", "failure":
		return "dead"
	case "poison":
		return "poison"
	case apitype.EmitterParked, apitype.EmitterFailing, apitype.EmitterSlowed, apitype.EmitterBehind, apitype.EmitterPaused, apitype.EmitterUnknown,
		apitype.EmitterHeld, apitype.NodeNotReady, apitype.Warning, "rejected", "timeout":
		return "warn"
	}
	return "soft"
}

// command returns a line for a shell. It leaves out a flag whose value is empty, together with that value.
func command(args ...string) string {
	line := "penstock"
	for i := 0; i < len(args); i++ {
		if i+1 < len(args) && args[i+1] == "" {
			i++
			continue
		}
		line += " " + humanize.Shell(args[i])
	}
	return line
}

// phrases divides a command before each flag, so that a page can break its lines there and not at any hyphen.
func phrases(line string) []string {
	return strings.Split(strings.ReplaceAll(line, " --", "\x00--"), "\x00")
}

func capital(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + text[size:]
}

// brief formats seconds with a short unit, for figures and axes: "18 ms", "1.2 s", "14 min".
func brief(seconds float64) string {
	if seconds <= 0 {
		return "0 s"
	}
	size, name := timeUnit(seconds)
	return humanize.Rate(seconds/size) + " " + name
}

// timeUnit returns a suitable unit for a number of seconds, with its size in seconds.
func timeUnit(seconds float64) (size float64, name string) {
	switch {
	case seconds < 1:
		return 0.001, "ms"
	case seconds < 120:
		return 1, "s"
	case seconds < 2*3600:
		return 60, "min"
	case seconds < 48*3600:
		return 3600, "h"
	}
	return 86400, "days"
}

// parseTime returns the zero time for a text that the API has left empty. It ignores the suffix of an ambiguous time.
func parseTime(text string) time.Time {
	text, _, _ = strings.Cut(text, "@")
	t, _ := time.Parse(time.RFC3339Nano, text)
	return t
}

// Ago says how far a time is from the cluster's time: "14 minutes ago", "in 12 seconds".
func (v *visit) Ago(t time.Time) string {
	switch d := v.Status.At.Sub(t); {
	case t.IsZero():
		return "–"
	case d.Abs() < time.Second:
		return "now"
	case d < 0:
		return "in " + humanize.Duration(-d)
	default:
		return humanize.Duration(d) + " ago"
	}
}

// Clock formats a time in UTC, with its date unless that is today.
func (v *visit) Clock(t time.Time) string {
	switch t = t.UTC(); {
	case t.IsZero():
		return "–"
	case t.Format(time.DateOnly) == v.Status.At.UTC().Format(time.DateOnly):
		return t.Format(time.TimeOnly)
	}
	return t.Format(time.DateTime)
}
