// Command report runs "go test -json", and keeps the result of each test. Without -v, go test neither counts its tests
// nor mentions those that skip.
//
//	report RESULTS COMMAND...   runs the command, shows what plain go test would, and appends to the file RESULTS
//	report RESULTS              lists the tests that failed or were left out, counts all in one line, and removes RESULTS
//
// A test that skips only because it belongs to another target is neither listed nor counted.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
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

	r := reporter{screen: os.Stdout, results: results, verbose: slices.Contains(command, "-v")}
	return errors.Join(r.read(events), cmd.Wait(), results.Close())
}

func summarizeFile(path string) error {
	results, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return errors.Join(summarize(os.Stdout, string(results)), os.Remove(path))
}
