package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// connectorTarget is the least share of a plain client's rate.
const connectorTarget = 0.7

var connectorResult = regexp.MustCompile(`(?m)^Benchmark(\w+).*\s([\d.]+) events/s.*\s([\d.]+) plain-events/s`)

// compareConnectors runs the Go benchmarks of the module connect, which has the servers and their clients. It must
// run in the root of the repository.
func compareConnectors(ctx context.Context, o options) (string, error) {
	binary, err := filepath.Abs(o.binary)
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, "go", "-C", "connect", "test", "-vet=off", "-p", "1", "-run", "^$", "-bench", ".",
		"-benchtime", fmt.Sprintf("%dx", o.events), "-count", strconv.Itoa(o.rounds), "./...")
	cmd.Env = append(os.Environ(), "PENSTOCK_BINARY="+binary)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("run the benchmarks: %w: %s", err, out)
	}
	runs := map[string]series{}
	for _, m := range connectorResult.FindAllStringSubmatch(string(out), -1) {
		ours, _ := strconv.ParseFloat(m[2], 64)
		plain, _ := strconv.ParseFloat(m[3], 64)
		runs[m[1]] = append(runs[m[1]], []figure{{value: ours}, {value: plain}})
	}
	if len(runs) == 0 {
		return "", fmt.Errorf("the benchmarks reported no rates: %s", out)
	}
	var b strings.Builder
	var ratios []claim
	fmt.Fprintf(&b, "Events per second: median and range of %d runs of %d events.\n\n", o.rounds, o.events)
	b.WriteString("| benchmark | Penstock | plain client |\n|---|---:|---:|\n")
	for _, name := range slices.Sorted(maps.Keys(runs)) {
		s := runs[name]
		fmt.Fprintf(&b, "| %s | %s | %s |\n", name, s.cell(0), s.cell(1))
		ratios = append(ratios, claim{name + " ÷ plain client", s.median(0) / s.median(1), false, connectorTarget})
	}
	return b.String() + "\n" + claimTable(ratios), nil
}
