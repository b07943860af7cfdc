package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// connectorRows pairs each benchmark with its plain clients, which report their rates under a unit of their own.
var connectorRows = []struct {
	benchmark, unit, name, client string
}{
	{"PostgreSQLOut", "plain-events/s", "PostgreSQL out", "writes from memory"},
	{"S3Out", "plain-events/s", "S3 out", "writes from memory"},
	{"KafkaIn", "plain-events/s", "Kafka in", "reads and stores nothing"},
	{"KafkaIn", "bridge-events/s", "Kafka in", "reads and posts to Penstock"},
}

// compareConnectors measures the connectors against plain clients.
func compareConnectors(ctx context.Context, o options) (string, error) {
	var outputs strings.Builder
	for range o.rounds {
		out, err := goBenchmarks(ctx, o, "(In|Out)$", o.events)
		if err != nil {
			return "", err
		}
		outputs.WriteString(out)
	}
	return connectorTables(outputs.String(), o)
}

// goBenchmarks runs benchmarks of the module connect, which has the servers and their clients. It must run in the root
// of the repository.
func goBenchmarks(ctx context.Context, o options, pattern string, n int) (string, error) {
	binary, err := filepath.Abs(o.binary)
	if err != nil {
		return "", err
	}

	cmd := exec.CommandContext(ctx, "go", "-C", "connect", "test", "-vet=off", "-p", "1", "-timeout", "1h", "-run", "^$",
		"-bench", pattern, "-benchtime", fmt.Sprintf("%dx", n), "./...")
	cmd.Env = append(os.Environ(), "PENSTOCK_BINARY="+binary)

	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("run the benchmarks: %w: %s", err, out)
	}
	return string(out), nil
}

func connectorTables(out string, o options) (string, error) {
	var b strings.Builder
	var ratios []ratio
	fmt.Fprintf(&b, "Events per second: median and range of %d runs of %d events.\n\n", o.rounds, o.events)
	b.WriteString("| connector | the plain client | Penstock | plain client |\n|---|---|---:|---:|\n")

	for _, r := range connectorRows {
		ours, plain := reportedRates(out, r.benchmark, "events/s"), reportedRates(out, r.benchmark, r.unit)
		if len(ours) == 0 || len(plain) == 0 {
			return "", fmt.Errorf("the benchmark %s reported no rates: %s", r.benchmark, out)
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", r.name, r.client, ours.cell(0), plain.cell(0))
		ratios = append(ratios, ratio{r.name + " ÷ a client that " + r.client, ours.median(0) / plain.median(0)})
	}

	return b.String() + "\n" + ratioTable(ratios), nil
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
