package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
)

const (
	// A sink keeps up if it is at most this many seconds behind after 30 s. One that does not falls further behind.
	distantBehind = 5
	// The backlog of an hour must be gone after this many seconds.
	distantBacklog = 180
)

var distantLine = regexp.MustCompile(`(?m)^BenchmarkDistant(\w+)/(\S+?)(?:-\d+)?\s.*\s([\d.]+) s-behind\s+([\d.]+) s-for-backlog`)

// compareDistant measures the sinks against servers that are 80 ms away.
func compareDistant(ctx context.Context, o options) (string, error) {
	out, err := goBenchmarks(ctx, o, o.binary, "Distant", 1)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	b.WriteString("| sink | order | seconds behind, after 30 s at 200 events/s | seconds for the backlog of an hour | |\n|---|---|---:|---:|---|\n")
	for _, m := range distantLine.FindAllStringSubmatch(out, -1) {
		var behind, backlog float64
		if _, err := fmt.Sscan(m[3]+" "+m[4], &behind, &backlog); err != nil {
			return "", fmt.Errorf("read %q: %w", m[0], err)
		}
		verdict := "holds"
		if behind > distantBehind || backlog > distantBacklog {
			verdict = "**falls short**"
		}
		fmt.Fprintf(&b, "| %s | %s | %.1f | %.0f | %s |\n", m[1], m[2], behind, backlog, verdict)
	}
	return b.String(), nil
}
