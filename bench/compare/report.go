package main

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"

	"penstock/internal/tool/load"
)

// of returns the median of one number of a row, or 0 if the row was not measured.
func of(rows map[key][]measured, system, row string, number func(measured) float64) float64 {
	var values []float64
	for _, m := range rows[key{system, row}] {
		values = append(values, number(m))
	}
	if len(values) == 0 {
		return 0
	}
	return median(values)
}

func ingestTables(o options, rows map[key][]measured, disk map[string][]float64) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Median of %d rounds of %g s, with %s. Servers and client share %d cores.\n"+
		"CPU is user and system time per 100 000 events, for all three servers or for the client.\n"+
		"Written is the bytes sent to the disk per byte of payload: three copies are 3.0.\n"+
		"Peak is the largest resident set of one server.\n%s\n\n", o.rounds, o.seconds, runtime.Version(), runtime.NumCPU(), o.host)

	b.WriteString("| system | in flight | events/s | MB/s | p50 ms | p99 ms | server CPU s | client CPU s | written | peak MiB |\n|---|---|---:|---:|---:|---:|---:|---:|---:|---:|\n")
	for _, s := range systems(o) {
		for _, r := range s.rows() {
			get := func(number func(measured) float64) float64 { return of(rows, s.name(), r.name, number) }
			fmt.Fprintf(&b, "| %s | %s | %.0f | %.1f | %.2f | %.2f | %.2f | %.2f | %.1f | %.0f |\n", s.name(), r.name,
				get(func(m measured) float64 { return m.rate }), get(func(m measured) float64 { return m.megabytes }),
				get(func(m measured) float64 { return m.p50 }), get(func(m measured) float64 { return m.p99 }),
				get(func(m measured) float64 { return m.serverCPU }), get(func(m measured) float64 { return m.clientCPU }),
				get(func(m measured) float64 { return m.amplification }), get(func(m measured) float64 { return m.peak }))
		}
	}

	b.WriteString("\nThe disk: writes with `fdatasync` per second, into existing files.\n\n|")
	names := make([]string, 0, len(disk))
	for n := range disk {
		names = append(names, n)
	}
	slices.Sort(names)

	b.WriteString(" " + strings.Join(names, " | ") + " |\n|" + strings.Repeat("---:|", len(names)) + "\n|")
	for _, n := range names {
		fmt.Fprintf(&b, " %.0f |", median(disk[n]))
	}

	b.WriteString("\n\n" + ingestRatios(rows))
	return b.String()
}

// ratio is the quotient of two measured figures.
type ratio struct {
	what  string
	value float64
}

// ingestRatios compares Penstock with NATS. Both sides of a ratio get the same payloads.
func ingestRatios(rows map[key][]measured) string {
	const ours = "Penstock"
	rate := func(system string, r row) float64 {
		return of(rows, system, r.name, func(m measured) float64 { return m.rate })
	}
	p50 := func(system string, r row) float64 {
		return of(rows, system, r.name, func(m measured) float64 { return m.p50 })
	}
	cpu := func(system string, r row) float64 {
		return of(rows, system, r.name, func(m measured) float64 { return m.serverCPU })
	}

	var list []ratio
	for _, c := range []struct {
		row           row
		system, label string
		withCPU       bool
	}{
		{jsonBatches, natsAlways, "`always`", true},
		{randomBatches, natsAlways, "`always`", true},
		{jsonBatches, natsDefault, "default", false},
		{randomBatches, natsDefault, "default", false},
	} {
		single, batches := messageRow(1000, c.row.payload), batchRow(fastBatches, c.row.payload)
		if atomic := batchRow(atomicBatches, c.row.payload); rate(c.system, atomic) > rate(c.system, batches) {
			batches = atomic
		}

		name := fmt.Sprintf("10 × 100 %s ÷ NATS %s, ", c.row.payload, c.label)
		list = append(list,
			ratio{"rate, " + name + batches.mode, rate(ours, c.row) / rate(c.system, batches)},
			ratio{"rate, " + name + "single messages", rate(ours, c.row) / rate(c.system, single)})
		if c.withCPU {
			list = append(list,
				ratio{"server CPU, " + name + batches.mode, cpu(ours, c.row) / cpu(c.system, batches)},
				ratio{"server CPU, " + name + "single messages", cpu(ours, c.row) / cpu(c.system, single)})
		}
	}

	return ratioTable(append(list,
		ratio{"rate, 64 × 1 ÷ NATS `always`", rate(ours, manyRequests) / rate(natsAlways, messageRow(64, load.JSON))},
		ratio{"p50, 1 × 1 ÷ NATS `always`", p50(ours, oneRequest) / p50(natsAlways, messageRow(1, load.JSON))}))
}

func ratioTable(list []ratio) string {
	var b strings.Builder
	b.WriteString("| ratio | measured |\n|---|---:|\n")
	for _, r := range list {
		if math.IsNaN(r.value) {
			fmt.Fprintf(&b, "| %s | not measured |\n", r.what)
			continue
		}
		fmt.Fprintf(&b, "| %s | %.2f |\n", r.what, r.value)
	}
	return b.String()
}
