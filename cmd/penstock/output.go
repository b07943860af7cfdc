package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"penstock/internal/words"
)

// printsYAML is the annotation of commands that also accept --output yaml.
const printsYAML = "prints-yaml"

// print writes v as JSON, or calls table, depending on --output.
func (a *app) print(v any, table func(w io.Writer)) error {
	if a.output == "json" {
		e := json.NewEncoder(a.stdout)
		e.SetIndent("", "  ")
		e.SetEscapeHTML(false)
		return e.Encode(v)
	}
	w := tabwriter.NewWriter(a.stdout, 0, 0, columnGap, ' ', 0)
	table(w)
	return w.Flush()
}

// row writes one line of a table.
func row(w io.Writer, cells ...any) {
	for i, c := range cells {
		if i > 0 {
			fmt.Fprint(w, "\t")
		}
		s := plain(fmt.Sprint(c))
		if s == "" {
			s = "-"
		}
		fmt.Fprint(w, s)
	}
	fmt.Fprintln(w)
}

// plain makes s safe for one table cell. It replaces characters one for one, so that columns stay aligned.
func plain(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\t' || r == '\n':
			return ' '
		case controlsTerminal(r):
			return unicode.ReplacementChar
		}
		return r
	}, s)
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// talk writes one line to standard error.
func (a *app) talk(format string, v ...any) { fmt.Fprintf(a.stderr, format+"\n", v...) }

// warn prints the server's warnings on standard error.
func (a *app) warn(warnings []string) {
	for _, text := range warnings {
		a.talk("warning: %s", plain(text))
	}
}

// warnOf is warn for a command that has several subjects.
func (a *app) warnOf(subject string, warnings []string) {
	a.warn(each(warnings, func(text string) string { return subject + ": " + text }))
}

// when gives a time with its distance from now, and "" for the zero time.
func when(t time.Time) string {
	stamp := t.UTC().Format(time.RFC3339)
	switch ahead := time.Until(t); {
	case t.IsZero():
		return ""
	case ahead > 0:
		return stamp + ", in " + words.Duration(ahead+time.Second-1)
	}
	return stamp + ", " + words.Duration(time.Since(t)) + " ago"
}

// whenText is when for a time in RFC 3339. It leaves other texts alone.
func whenText(stamp string) string {
	t, err := time.Parse(time.RFC3339Nano, stamp)
	if err != nil {
		return stamp
	}
	return when(t)
}

// quoted is the start of a destination's response, or "" if it has none.
func quoted(response string) string {
	if strings.TrimSpace(response) == "" {
		return ""
	}
	return words.Quote(response, 300)
}

// failureText names the status once, although the reason of a webhook begins with it.
func failureText(class string, status int, reason string) string {
	if code := strconv.Itoa(status); status != 0 && !strings.HasPrefix(reason, code) {
		reason = strings.TrimSpace(code + " " + reason)
	}
	if reason == "" || class == "" {
		return reason + class
	}
	return reason + " (" + class + ")"
}

// each converts a list.
func each[A, B any](list []A, convert func(A) B) []B {
	out := make([]B, len(list))
	for i := range list {
		out[i] = convert(list[i])
	}
	return out
}
