package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"penstock/internal/humanize"
)

// printsYAML is the annotation of commands that also accept --output yaml.
const printsYAML = "prints-yaml"

// checkOutput fails if the command can't print the format in --output.
func (a *app) checkOutput(cmd *cobra.Command) error {
	switch {
	case a.output == "table", a.output == "wide", a.output == "json":
		return nil
	case a.output == "yaml" && cmd.Annotations[printsYAML] != "":
		return nil
	case a.output == "csv" && cmd.Annotations[printsCSV] != "":
		return nil
	case a.output == "csv":
		return usageError{errors.New("--output csv works with tail, search, dlq list, dlq export, delayed list and audit; want table, wide or json")}
	case cmd.Annotations[printsCSV] != "":
		return usageError{fmt.Errorf("--output %q: want table, wide, json or csv", a.output)}
	}
	return usageError{fmt.Errorf("--output %q: want table, wide or json", a.output)}
}

// print writes v as JSON, or calls table, depending on --output.
func (a *app) print(v any, table func(w io.Writer)) error {
	if a.output == "json" {
		e := json.NewEncoder(a.stdout)
		e.SetIndent("", "  ")
		e.SetEscapeHTML(false)
		return e.Encode(v)
	}

	_, err := io.WriteString(a.stdout, gridOf(table).aligned())
	return err
}

// row writes one line of a table.
func row(w io.Writer, cells ...any) {
	for i, c := range cells {
		if i > 0 {
			fmt.Fprint(w, "\t")
		}
		s := sanitize(fmt.Sprint(c))
		if s == "" {
			s = "-"
		}
		fmt.Fprint(w, s)
	}
	fmt.Fprintln(w)
}

// sanitize makes s safe for one table cell. It replaces characters one for one, so that columns stay aligned.
func sanitize(s string) string { return strings.Map(sanitizeRune, s) }

func sanitizeRune(r rune) rune {
	switch {
	case ' ' <= r && r <= '~': // nearly all text
		return r
	case r == '\t' || r == '\n':
		return ' '
	case controlsTerminal(r):
		return unicode.ReplacementChar
	}
	return r
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// notef writes one line to standard error, which is where all messages for the user go.
func (a *app) notef(format string, v ...any) { fmt.Fprintf(a.stderr, format+"\n", v...) }

// warn prints the server's warnings on standard error.
func (a *app) warn(warnings []string) {
	for _, text := range warnings {
		a.notef("warning: %s", sanitize(text))
	}
}

// warnAbout is like warn, but starts each warning with its subject.
func (a *app) warnAbout(subject string, warnings []string) {
	a.warn(mapSlice(warnings, func(text string) string { return subject + ": " + text }))
}

// timeText formats a time together with its distance from now. It returns "" for the zero time.
func timeText(t time.Time) string {
	stamp := t.UTC().Format(time.RFC3339)
	switch ahead := time.Until(t); {
	case t.IsZero():
		return ""
	case ahead > 0:
		return stamp + ", in " + humanize.Duration(ahead+time.Second-1)
	}
	return stamp + ", " + humanize.Duration(time.Since(t)) + " ago"
}

// timestampText formats an RFC 3339 time like timeText. Any other text is returned unchanged.
func timestampText(stamp string) string {
	t, err := time.Parse(time.RFC3339Nano, stamp)
	if err != nil {
		return stamp
	}
	return timeText(t)
}

// quoted quotes the start of a destination's response. It returns "" for a blank one.
func quoted(response string) string {
	if strings.TrimSpace(response) == "" {
		return ""
	}
	return humanize.Quote(response, 300)
}

// failureText formats a failure as "status reason (class)". It does not repeat the status if the reason already begins with
// it, as a webhook's does.
func failureText(class string, status int, reason string) string {
	if code := strconv.Itoa(status); status != 0 && !strings.HasPrefix(reason, code) {
		reason = strings.TrimSpace(code + " " + reason)
	}
	if reason == "" || class == "" {
		return reason + class
	}
	return reason + " (" + class + ")"
}

// mapSlice returns the result of convert for every element of list.
func mapSlice[A, B any](list []A, convert func(A) B) []B {
	out := make([]B, len(list))
	for i := range list {
		out[i] = convert(list[i])
	}
	return out
}
