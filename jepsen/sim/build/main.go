// Command build compiles the simulator with a changed Go runtime, in which a seed also fixes the order of goroutines, and with
// variables in place of the product's internal thresholds, which a seed may shrink (limits.go).
//
//	go run ./jepsen/sim/build -o bin/sim
//
// The changes are passed to go build as an overlay, so they reach no other binary and leave the toolchain as it is. If those
// to the runtime cannot be applied, the command says why and builds the simulator without them. Run it in the root of the
// repository.
package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"

	"penstock/jepsen/mutant"
)

func main() {
	output := flag.String("o", "bin/sim", "write the simulator to this `file`")
	withBugs := flag.Bool("mutants", false, "include the planted bugs")
	flag.Parse()

	if err := build(*output, *withBugs); err != nil {
		fmt.Fprintln(os.Stderr, "build the simulator:", err)
		os.Exit(1)
	}
}

func build(output string, withBugs bool) error {
	files := map[string]string{}
	if withBugs {
		var err error
		if files, err = mutant.Apply("."); err != nil {
			return err
		}
	}

	if err := patchLimits(".", files); err != nil {
		return err
	}

	return compile("./jepsen/sim", output, files)
}

// compile builds a program with the given contents of files, by path, and with the changed runtime if that is possible.
func compile(program, output string, files map[string]string) error {
	tools, err := findToolchain()
	if err != nil {
		return err
	}

	args := []string{"build", "-o", output}
	if runtimeFiles, err := patchRuntime(tools); err != nil {
		fmt.Fprintln(os.Stderr, "building a simulator whose failures may not repeat:", err)
	} else {
		// The package testing/cryptotest only seeds crypto/rand in a binary that is marked as a test.
		const markAsTest = "-ldflags=-X testing.testBinary=1"
		args = append(args, "-tags", "fixedschedule", markAsTest)
		maps.Copy(files, runtimeFiles)
	}

	dir, err := os.MkdirTemp("", "penstock-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	overlay, err := mutant.WriteOverlay(dir, files)
	if err != nil {
		return fmt.Errorf("write the overlay: %w", err)
	}
	return goCommand(append(args, "-overlay", overlay, program)...).Run()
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
