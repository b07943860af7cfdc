// Command build compiles the simulator with a changed Go runtime, in which a seed also fixes the order of goroutines.
//
//	go run ./jepsen/sim/build -o bin/sim
//
// The changes are passed to go build as an overlay, so they reach no other binary and leave the toolchain as it is. If they
// cannot be applied, the command says why and builds the simulator without them. Run it in the root of the repository.
package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
)

func main() {
	output := flag.String("o", "bin/sim", "write the simulator to this `file`")
	tags := flag.String("tags", "", "more build tags, separated by commas")
	flag.Parse()

	if err := build(*output, *tags); err != nil {
		fmt.Fprintln(os.Stderr, "build the simulator:", err)
		os.Exit(1)
	}
}

func build(output, tags string) error {
	tools, err := findToolchain()
	if err != nil {
		return err
	}

	files, err := patchRuntime(tools)
	if err != nil {
		fmt.Fprintln(os.Stderr, "building a simulator whose failures may not repeat:", err)
		return goCommand("build", "-o", output, "-tags", tags, "./jepsen/sim").Run()
	}

	dir, err := os.MkdirTemp("", "penstock-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	overlay, err := writeOverlay(dir, files)
	if err != nil {
		return fmt.Errorf("write the overlay: %w", err)
	}

	// The package testing/cryptotest only seeds crypto/rand in a binary that is marked as a test.
	const markAsTest = "-ldflags=-X testing.testBinary=1"
	return goCommand("build", "-o", output, "-tags", "fixedschedule,"+tags, "-overlay", overlay, markAsTest, "./jepsen/sim").Run()
}

// toolchain holds the variables of "go env" that decide whether the runtime can be changed.
type toolchain struct{ GOVERSION, GOROOT, GOMODCACHE string }

func findToolchain() (toolchain, error) {
	variables, err := goCommand("env", "-json", "GOVERSION", "GOROOT", "GOMODCACHE").Output()
	if err != nil {
		return toolchain{}, fmt.Errorf("run go env: %w", err)
	}

	var tools toolchain
	if err := json.Unmarshal(variables, &tools); err != nil {
		return toolchain{}, fmt.Errorf("read the output of go env: %w", err)
	}
	return tools, nil
}

func goCommand(args ...string) *exec.Cmd {
	cmd := exec.Command(cmp.Or(os.Getenv("GO"), "go"), args...)
	cmd.Stderr = os.Stderr
	return cmd
}
