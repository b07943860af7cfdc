package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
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
	screen    io.Writer
	results   io.Writer // gets a line for each result, which begins with passed, failed, rerun or leftOut
	verbose   bool
	makeRerun string      // begins the command that reruns a failed test
	held      []testEvent // the output of running tests, which is shown only if they fail

	failedPackages []string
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

// The first words of the lines of results.
const (
	passed  = "passed: "
	failed  = "FAILED: "
	rerun   = "rerun: "
	leftOut = "left out: "
)

func (r *reporter) take(e testEvent) {
	if e.Output != "" {
		r.output(e)
		return
	}
	if e.Action != "pass" && e.Action != "fail" && e.Action != "skip" {
		return
	}

	unfinished := r.unfinishedTests(e.Package)
	output := r.release(e)
	if e.Action == "fail" && !r.verbose {
		fmt.Fprint(r.screen, strings.Join(output, ""))
	}
	r.record(e, output, unfinished)
}

// record counts top-level tests. It also counts a subtest that was left out, and a package that failed although none of
// its tests did, for example because it does not compile.
func (r *reporter) record(end testEvent, output, unfinished []string) {
	lastMessage := lastLogged(output)
	name := strings.TrimSpace(end.Package + " " + end.Test)
	topLevel := end.Test != "" && !strings.Contains(end.Test, "/")
	unreportedPackage := end.Test == "" && !slices.Contains(r.failedPackages, end.Package)

	switch {
	case end.Action == "pass" && topLevel:
		fmt.Fprintln(r.results, passed+name)
	case end.Action == "fail" && (topLevel || unreportedPackage):
		r.failedPackages = append(r.failedPackages, end.Package)
		fmt.Fprintln(r.results, failed+name+cmp.Or(crash(output), failedAssertion(output)))
		fmt.Fprintln(r.results, rerun+r.rerunCommand(end, unfinished))
	case end.Action == "skip" && end.Test != "" && !strings.HasPrefix(lastMessage, systems.SkipPrefix):
		fmt.Fprintln(r.results, leftOut+name+": "+lastMessage)
	}
}

// unfinishedTests returns the top-level tests of a package that have printed something but have not ended.
func (r *reporter) unfinishedTests(pkg string) (names []string) {
	for _, e := range r.held {
		name, _, _ := strings.Cut(e.Test, "/")
		if e.Package == pkg && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// rerunCommand returns the command that runs only the failed test. If a whole package has failed, it selects the tests that
// the crash interrupted, or all tests if there are none.
func (r *reporter) rerunCommand(end testEvent, unfinished []string) string {
	command := r.makeRerun + " PACKAGE=" + end.Package
	switch {
	case end.Test != "":
		return fmt.Sprintf("%s TEST='%s'", command, end.Test)
	case len(unfinished) > 0:
		return fmt.Sprintf("%s TEST='%s'", command, strings.Join(unfinished, "|"))
	}
	return command
}

// summarize prints the results that need attention, and then one line that counts all. It fails if no test has run.
func summarize(screen io.Writer, results string) error {
	counts := map[string]int{}
	for line := range strings.Lines(results) {
		kind := line[:strings.Index(line, ": ")+len(": ")]
		counts[kind]++
		if kind != passed {
			fmt.Fprint(screen, line)
		}
	}

	fmt.Fprintf(screen, "%d passed, %d failed, %d skipped\n", counts[passed], counts[failed], counts[leftOut])
	if counts[passed]+counts[failed] == 0 {
		return errors.New("no test has run")
	}
	return nil
}

func (r *reporter) output(e testEvent) {
	if r.verbose || (e.Test == "" && e.Output != "PASS\n") {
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

// crash returns ": " and the line with which the runtime ended the process, or "" if there is none. That line is otherwise
// hard to find, because thousands of lines of stacks follow it.
func crash(lines []string) string {
	for _, line := range lines {
		if crashLine.MatchString(line) {
			return ": " + strings.TrimSpace(line)
		}
	}
	return ""
}

// failedAssertion returns ": " and the file, line and message of the first failed assertion of testify, or "" if there is none.
// The logs of the test's nodes can hide it just as well.
func failedAssertion(lines []string) string {
	m := assertionLines.FindStringSubmatch(strings.Join(lines, ""))
	if m == nil {
		return ""
	}
	place, message := m[1], strings.Join(strings.Fields(m[2]), " ")
	return fmt.Sprintf(": %s: %.300s", place, message)
}

// assertionLines matches the last place of the trace, which is in the test itself, and the message.
var assertionLines = regexp.MustCompile(`(?s)\tError Trace:.*?(\w+\.go:\d+)\s+Error: (.*?)\tTest: `)

var crashLine = regexp.MustCompile(`^(panic|fatal error|SIG[A-Z]+|ThreadSanitizer): `)

var logLine = regexp.MustCompile(`^ {4}\S+\.go:\d+: (.*)`)
