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
	b.WriteString("\n\n" + claims(rows))
	return b.String()
}

// claim is a measured ratio and its target.
type claim struct {
	what  string
	value float64
	most  bool    // the target is an upper bound
	bound float64 // 0: no target
}

// claims compares Penstock with NATS. Both sides of a ratio get the same payloads.
func claims(rows map[key][]measured) string {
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
	var list []claim
	for _, c := range []struct {
		row             row
		system, label   string
		minRate, maxCPU float64 // against single messages
	}{
		{jsonBatches, natsAlways, "`always`", 3, 0.5},
		{randomBatches, natsAlways, "`always`", 2, 0.5},
		{jsonBatches, natsDefault, "default", 1, 0},
		{randomBatches, natsDefault, "default", 0, 0},
	} {
		single, batches := messageRow(1000, c.row.payload), batchRow(fastBatches, c.row.payload)
		if atomic := batchRow(atomicBatches, c.row.payload); rate(c.system, atomic) > rate(c.system, batches) {
			batches = atomic
		}
		name := fmt.Sprintf("10 × 100 %s ÷ NATS %s, ", c.row.payload, c.label)
		list = append(list,
			claim{"rate, " + name + batches.mode, rate(ours, c.row) / rate(c.system, batches), false, 0},
			claim{"rate, " + name + "single messages", rate(ours, c.row) / rate(c.system, single), false, c.minRate})
		if c.maxCPU > 0 {
			list = append(list,
				claim{"server CPU, " + name + batches.mode, cpu(ours, c.row) / cpu(c.system, batches), true, 0},
				claim{"server CPU, " + name + "single messages", cpu(ours, c.row) / cpu(c.system, single), true, c.maxCPU})
		}
	}
	return claimTable(append(list,
		claim{"rate, 64 × 1 ÷ NATS `always`", rate(ours, manyRequests) / rate(natsAlways, messageRow(64, load.JSON)), false, 0},
		claim{"p50, 1 × 1 ÷ NATS `always`", p50(ours, oneRequest) / p50(natsAlways, messageRow(1, load.JSON)), true, 0.7}))
}

// claimTable leaves out the comparisons with another build unless the run had one.
func claimTable(list []claim) string {
	list = slices.DeleteFunc(slices.Clone(list), func(c claim) bool { return math.IsNaN(c.value) && strings.HasSuffix(c.what, oldBuild) })
	if len(list) == 0 {
		return ""
	}
	var b strings.Builder
	b.WriteString("| ratio | measured | target | |\n|---|---:|---:|---|\n")
	for _, c := range list {
		if math.IsNaN(c.value) {
			fmt.Fprintf(&b, "| %s | | | not measured |\n", c.what)
			continue
		}
		if c.bound == 0 {
			fmt.Fprintf(&b, "| %s | %.2f | | |\n", c.what, c.value)
			continue
		}
		sign, holds := "≥", c.value >= c.bound
		if c.most {
			sign, holds = "≤", c.value <= c.bound
		}
		verdict := "holds"
		if !holds {
			verdict = "**falls short**"
		}
		fmt.Fprintf(&b, "| %s | %.2f | %s %.4g | %s |\n", c.what, c.value, sign, c.bound, verdict)
	}
	return b.String()
}
