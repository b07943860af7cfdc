package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
)

var distantLine = regexp.MustCompile(`(?m)^BenchmarkDistant(\w+)/(\S+?)(?:-\d+)?\s.*\s([\d.]+) s-behind\s+([\d.]+) s-for-backlog`)

// compareDistant measures the sinks against servers that are 80 ms away.
func compareDistant(ctx context.Context, o options) (string, error) {
	out, err := goBenchmarks(ctx, o, "Distant", 1)
	if err != nil {
		return "", err
	}

	var b strings.Builder
	b.WriteString("| sink | order | seconds behind, after 30 s at 200 events/s | seconds for the backlog of an hour |\n|---|---|---:|---:|\n")
	for _, m := range distantLine.FindAllStringSubmatch(out, -1) {
		var behind, backlog float64
		if _, err := fmt.Sscan(m[3]+" "+m[4], &behind, &backlog); err != nil {
			return "", fmt.Errorf("read %q: %w", m[0], err)
		}
		fmt.Fprintf(&b, "| %s | %s | %.1f | %.0f |\n", m[1], m[2], behind, backlog)
	}
	return b.String(), nil
}
