package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"penstock/internal/testkit/systems"
)

// testEvent is one line of "go test -json". See "go doc test2json".
type testEvent struct{ Action, Package, Test, Output string }

// reporter turns test events back into the output of go test.
type reporter struct {
	screen  io.Writer
	list    io.Writer // gets a line for each test that was left out
	verbose bool
	held    []testEvent // the output of running tests, which is shown only if they fail
}

func (r *reporter) read(events io.Reader) error {
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadBytes('\n')
		var e testEvent
		if json.Unmarshal(line, &e) != nil {
			e = testEvent{Output: string(line)}
		}
		r.take(e)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read test events: %w", err)
		}
	}
}

func (r *reporter) take(e testEvent) {
	switch {
	case e.Output != "":
		r.output(e)
	case e.Action == "fail" && !r.verbose:
		fmt.Fprint(r.screen, strings.Join(r.release(e), ""))
	case e.Action == "pass" || e.Action == "skip" || e.Action == "fail":
		reason := lastLogged(r.release(e))
		if e.Action == "skip" && e.Test != "" && reason != systems.Reason {
			fmt.Fprintf(r.list, "  %s %s: %s\n", e.Package, e.Test, reason)
		}
	}
}

func (r *reporter) output(e testEvent) {
	if r.verbose || e.Test == "" && e.Output != "PASS\n" {
		fmt.Fprint(r.screen, e.Output)
	}
	if e.Test != "" && !strings.HasPrefix(e.Output, "=== ") {
		r.held = append(r.held, e)
	}
}

// release returns the output of the test that has ended. If a package has ended, it returns the output of all its
// unfinished tests, which holds the panic or the timeout.
func (r *reporter) release(end testEvent) (lines []string) {
	r.held = slices.DeleteFunc(r.held, func(e testEvent) bool {
		ended := e.Package == end.Package && (end.Test == "" || e.Test == end.Test)
		if ended {
			lines = append(lines, e.Output)
		}
		return ended
	})
	return lines
}

// lastLogged returns the first line of a test's last message. For a test that skips, that is the reason.
func lastLogged(lines []string) (message string) {
	for _, line := range lines {
		if m := logLine.FindStringSubmatch(line); m != nil {
			message = m[1]
		}
	}
	return message
}

var logLine = regexp.MustCompile(`^ {4}\S+\.go:\d+: (.*)`)
