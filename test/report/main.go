// Command report runs "go test -json", and remembers the tests that skip. Without -v, go test does not
// mention them at all.
//
//	report LIST COMMAND...   runs the command, shows what plain go test would, and appends to the file LIST
//	report LIST              prints and removes LIST
//
// Tests that skip only because they belong to "make test-systems" are not listed.
package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	var err error
	switch len(os.Args) {
	case 1:
		err = errors.New("usage: report LIST [COMMAND...]")
	case 2:
		err = printList(os.Args[1])
	default:
		err = run(os.Args[1], os.Args[2:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func run(listPath string, command []string) error {
	list, err := os.OpenFile(listPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return errors.Join(err, list.Close())
	}
	r := reporter{screen: os.Stdout, list: list, verbose: slices.Contains(command, "-v")}
	return errors.Join(r.read(events), cmd.Wait(), list.Close())
}

func printList(path string) error {
	list, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("no test has run")
	}
	if err != nil {
		return err
	}
	fmt.Printf("\nTests left out: %d\n%s", strings.Count(string(list), "\n"), list)
	return os.Remove(path)
}
