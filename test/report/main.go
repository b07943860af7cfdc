// Command report runs "go test -json", and keeps the result of each test. Without -v, go test neither counts its tests
// nor mentions those that skip.
//
//	report RESULTS COMMAND...   runs the command, shows what plain go test would, and appends to the file RESULTS
//	report RESULTS              lists the tests that failed or were left out, counts all in one line, and removes RESULTS
//
// Each failure is followed by the command that reruns it.
// A test that skips only because it belongs to another target is neither listed nor counted.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"penstock/internal/testkit/systems"
)

func main() {
	var err error
	switch len(os.Args) {
	case 1:
		err = errors.New("usage: report RESULTS [COMMAND...]")
	case 2:
		err = summarizeFile(os.Args[1])
	default:
		err = run(os.Args[1], os.Args[2:])
	}

	var exit *exec.ExitError
	switch {
	case errors.As(err, &exit): // go test has said why
		os.Exit(1)
	case err != nil:
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func run(resultsPath string, command []string) error {
	results, err := os.OpenFile(resultsPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return errors.Join(err, results.Close())
	}
	if err := cmd.Start(); err != nil {
		return errors.Join(err, results.Close())
	}

	r := reporter{screen: os.Stdout, results: results, verbose: slices.Contains(command, "-v"), makeRerun: makeRerun(command, os.Getenv)}
	return errors.Join(r.read(events), cmd.Wait(), results.Close())
}

// makeRerun turns a go test command into a call of "make rerun" with the same settings, but without a package or a test.
func makeRerun(command []string, getenv func(string) string) string {
	words := []string{"make", "rerun"}
	for _, name := range append(systems.Variables(), "RAPID_SEED", "PENSTOCK_PREVIOUS") {
		if value := getenv(name); value != "" {
			words = append(words, name+"="+value)
		}
	}

	if i := slices.Index(command, "-C"); i >= 0 && command[i+1] != "." {
		words = append(words, "MODULE_DIR="+command[i+1])
	}
	if slices.Contains(command, "-race") {
		words = append(words, "RACE=1")
	}
	return strings.Join(words, " ")
}

func summarizeFile(path string) error {
	results, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return errors.Join(summarize(os.Stdout, string(results)), os.Remove(path))
}
