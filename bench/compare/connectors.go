package main

import (
	"context"
	"fmt"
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

// connectorRows pairs each benchmark with its plain clients, which report their rates under a unit of their own.
var connectorRows = []struct {
	benchmark, unit, name, client string
	target                        float64
}{
	{"PostgreSQLOut", "plain-events/s", "PostgreSQL out", "writes from memory", connectorTarget},
	{"S3Out", "plain-events/s", "S3 out", "writes from memory", connectorTarget},
	{"KafkaIn", "plain-events/s", "Kafka in", "reads and stores nothing", 0},
	{"KafkaIn", "bridge-events/s", "Kafka in", "reads and posts to Penstock", 0},
}

// compareConnectors measures the connectors against plain clients, or with -old against an older build. The builds take
// turns, so that a slow minute of the machine hits both.
func compareConnectors(ctx context.Context, o options) (string, error) {
	outputs := map[string]string{}
	for range o.rounds {
		for _, binary := range slices.DeleteFunc([]string{o.old, o.binary}, func(b string) bool { return b == "" }) {
			out, err := goBenchmarks(ctx, o, binary, "(In|Out)$", o.events)
			if err != nil {
				return "", err
			}
			outputs[binary] += out
		}
	}
	tables, err := connectorTables(outputs[o.binary], o)
	if err == nil && o.old != "" {
		tables += "\n" + connectorBuildsTable(outputs[o.old], outputs[o.binary])
	}
	return tables, err
}

// goBenchmarks runs benchmarks of the module connect, which has the servers and their clients, with nodes of the given
// build. It must run in the root of the repository.
func goBenchmarks(ctx context.Context, o options, nodes, pattern string, n int) (string, error) {
	cmd := exec.CommandContext(ctx, "go", "-C", "connect", "test", "-vet=off", "-p", "1", "-timeout", "1h", "-run", "^$",
		"-bench", pattern, "-benchtime", fmt.Sprintf("%dx", n), "./...")
	cmd.Env = os.Environ()
	for variable, path := range map[string]string{"PENSTOCK_BINARY": o.binary, "BINARY_OF_NODES": nodes} {
		path, err := filepath.Abs(path)
		if err != nil {
			return "", err
		}
		cmd.Env = append(cmd.Env, variable+"="+path)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("run the benchmarks: %w: %s", err, out)
	}
	return string(out), nil
}

// connectorBuildsTable calls a row worse if the new median is below the slowest old run.
func connectorBuildsTable(oldOut, newOut string) string {
	var b strings.Builder
	b.WriteString("| connector | older build | this build | ratio | |\n|---|---:|---:|---:|---|\n")
	for _, r := range connectorRows {
		if r.unit != "plain-events/s" {
			continue
		}
		old, current := reportedRates(oldOut, r.benchmark, "events/s"), reportedRates(newOut, r.benchmark, "events/s")
		verdict := "holds"
		if current.median(0) < slices.Min(old.values(0)) {
			verdict = "**worse**"
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %.2f | %s |\n", r.name, old.cell(0), current.cell(0), current.median(0)/old.median(0), verdict)
	}
	return b.String()
}

func connectorTables(out string, o options) (string, error) {
	var b strings.Builder
	var ratios []claim
	fmt.Fprintf(&b, "Events per second: median and range of %d runs of %d events.\n\n", o.rounds, o.events)
	b.WriteString("| connector | the plain client | Penstock | plain client |\n|---|---|---:|---:|\n")
	for _, r := range connectorRows {
		ours, plain := reportedRates(out, r.benchmark, "events/s"), reportedRates(out, r.benchmark, r.unit)
		if len(ours) == 0 || len(plain) == 0 {
			return "", fmt.Errorf("the benchmark %s reported no rates: %s", r.benchmark, out)
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.name, r.client, ours.cell(0), plain.cell(0))
		ratios = append(ratios, claim{r.name + " ÷ a client that " + r.client, ours.median(0) / plain.median(0), false, r.target})
	}
	return b.String() + "\n" + claimTable(ratios), nil
}

// reportedRates returns one figure for each run of a benchmark in the output of go test.
func reportedRates(out, benchmark, unit string) (s series) {
	line := regexp.MustCompile(`(?m)^Benchmark` + benchmark + `\b.*\s([\d.]+) ` + unit)
	for _, m := range line.FindAllStringSubmatch(out, -1) {
		rate, _ := strconv.ParseFloat(m[1], 64)
		s = append(s, []figure{{value: rate}})
	}
	return s
}
