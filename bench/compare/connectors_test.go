package main

import (
	"strings"
	"testing"
)

func TestKafkaHasARowForEachPlainClient(t *testing.T) {
	const out = `BenchmarkKafkaIn-2 200 40 bridge-events/s 50 events/s 500 plain-events/s
BenchmarkPostgreSQLOut-2 200 8 events/s 10 plain-events/s
BenchmarkS3Out-2 200 6 events/s 10 plain-events/s`
	tables, err := connectorTables(out, options{})
	for _, want := range []string{"stores nothing | 0.10 |\n", "memory | 0.60 |\n", "posts to Penstock | 1.25 |\n"} {
		if !strings.Contains(tables, want) {
			t.Errorf("%q is missing (%v):\n%s", want, err, tables)
		}
	}
}
