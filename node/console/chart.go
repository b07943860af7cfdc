package console

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// measure is one curve of a chart.
type measure struct {
	name, tone string
	of         func(apitype.Point) float64

	// sparse is set if 0 means that there is no value. For example, there is no latency without a delivery.
	sparse bool
}

var (
	accepted       = measure{name: "accepted events", tone: "accent", of: func(r apitype.Point) float64 { return r.Accepted }}
	rejected       = measure{name: "rejected requests", tone: "dead", of: func(r apitype.Point) float64 { return r.Rejected }}
	delivered      = measure{name: "delivered", tone: "delivered", of: func(r apitype.Point) float64 { return r.Delivered }}
	failed         = measure{name: "failed events", tone: "dead", of: func(r apitype.Point) float64 { return r.Failed }}
	failedAttempts = measure{
		name: "failed attempts",
		tone: "warn",
		of:   func(r apitype.Point) float64 { return r.FailedAttempts },
	}
	responded = measure{
		name:   "mean",
		tone:   "accent",
		of:     func(r apitype.Point) float64 { return r.ResponseSeconds },
		sparse: true,
	}
	pending = measure{name: "pending", tone: "pending", of: func(r apitype.Point) float64 { return r.Pending }}
	oldest  = measure{
		name: "oldest pending",
		tone: "pending",
		of:   func(r apitype.Point) float64 { return r.OldestSeconds },
	}
	meanTime = measure{
		name:   "mean",
		tone:   "accent",
		of:     func(r apitype.Point) float64 { return r.MeanSeconds },
		sparse: true,
	}
	p99Time = measure{
		name:   "p99 (upper bound)",
		tone:   "soft",
		of:     func(r apitype.Point) float64 { return r.P99Seconds },
		sparse: true,
	}
)

// curve holds SVG paths in a 1000 by 100 box, which the page stretches to fit.
type curve struct{ Name, Tone, Line, Area string }

func (m measure) highest(h apitype.History) (top float64) {
	for _, p := range h.Points {
		top = max(top, m.of(p))
	}
	return top
}

// span returns the time range of a chart. It starts at the first point rather than at the requested time, so that a new
// cluster still fills its charts.
func span(h apitype.History) (from time.Time, length time.Duration) {
	from = h.Points[0].At
	return from, max(h.To.Sub(from)-2*time.Duration(h.Step), h.Points[len(h.Points)-1].At.Sub(from), time.Duration(h.Step))
}

// curve draws the values from 0 to top. A step without a point stays empty.
func (m measure) curve(h apitype.History, top float64) curve {
	var line, area strings.Builder
	for _, run := range m.runs(h) {
		from, length := span(h)
		x := func(p apitype.Point) float64 { return 1000 * float64(p.At.Sub(from)) / float64(length) }

		var points strings.Builder
		for _, p := range run {
			fmt.Fprintf(&points, " %.0f,%.0f", x(p), 100-100*m.of(p)/top)
		}

		// The zero-length segment "h0" makes a single point show up as a dot.
		fmt.Fprintf(&line, "M%sh0", points.String())
		fmt.Fprintf(&area, "M%.0f,100%sV100z", x(run[0]), points.String())
	}
	return curve{m.name, m.tone, line.String(), area.String()}
}

// runs divides the points at each gap.
func (m measure) runs(h apitype.History) (runs [][]apitype.Point) {
	var last time.Time
	for _, p := range h.Points {
		if m.sparse && m.of(p) == 0 {
			continue
		}

		if len(runs) == 0 || p.At.Sub(last) > time.Duration(h.Step) {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], p)
		last = p.At
	}
	return runs
}

// stat is a figure with a small curve of its history.
type stat struct {
	Title, Value, Unit string
	Curve              curve
}

func (m measure) stat(h apitype.History, title, value, unit string) stat {
	return stat{title, value, unit, m.curve(h, max(m.highest(h)*1.15, math.SmallestNonzeroFloat32))}
}

// unknownStat stands for a figure that the node has not measured, as after its start or without a majority.
func (m measure) unknownStat(h apitype.History, title string) stat {
	return m.stat(h, title, "Unknown", "not measured")
}

func (m measure) rateStat(now apitype.Rates, h apitype.History, title, unit string) stat {
	if now.Unknown {
		return m.unknownStat(h, title)
	}
	return m.stat(h, title, humanize.Rate(m.of(apitype.Point{Rates: now})), unit)
}

// stats returns the four figures of a cluster or a channel. waiter names the emitter with the oldest pending event.
func stats(now apitype.Rates, h apitype.History, waiter string) []stat {
	return []stat{
		accepted.rateStat(now, h, "Accepted", "events/s"),
		delivered.rateStat(now, h, "Delivered", "per second"),
		timeStat(now, h), oldestStat(now, h, waiter),
	}
}

func timeStat(now apitype.Rates, h apitype.History) stat {
	if now.Unknown {
		return meanTime.unknownStat(h, "Delivery latency")
	}
	if now.MeanSeconds == 0 {
		return meanTime.stat(h, "Delivery latency", "–", "no recent deliveries")
	}
	return meanTime.stat(h, "Delivery latency", brief(now.MeanSeconds), "mean · p99 ≤ "+brief(now.P99Seconds))
}

// whilePending replaces the recent number of pending events with the present one, and clears the age of the oldest if that is 0.
// Both would otherwise linger, because they are the maximum over the last few seconds.
func whilePending(recent apitype.Rates, pending uint64) apitype.Rates {
	recent.Pending = float64(pending)
	if pending == 0 {
		recent.OldestSeconds = 0
	}
	return recent
}

// oldestStat takes the result of whilePending.
func oldestStat(now apitype.Rates, h apitype.History, waiter string) stat {
	const title = "Oldest pending"
	switch {
	case now.Pending == 0:
		return oldest.stat(h, title, "–", "no pending events")
	case now.OldestSeconds > 0:
		return oldest.stat(h, title, brief(now.OldestSeconds), waiter)
	case now.Unknown:
		return oldest.unknownStat(h, title)
	}
	return oldest.stat(h, title, "–", "all are new, delayed or leased")
}

// history loads the points for a page's charts, which stay empty if that fails.
func (v *visit) history(channel, emitter string) apitype.History {
	h, err := v.api.History(v.ctx, channel, emitter, v.timeRange())
	v.loaded("The charts", err)
	return h
}

type chart struct {
	Title  string
	Curves []curve
	Levels []tick // At is in pixels from the top
	Times  []tick // At is in percent from the left
	Silent []string
}

type tick struct {
	At    int
	Label string
}

// axis returns the distance between the four grid lines of a chart whose largest value is highest, and a function that
// labels a line.
type axis func(highest float64) (step float64, label func(float64) string)

func rateAxis(highest float64) (float64, func(float64) string) {
	return roundUp(highest / 3), humanize.Rate
}

// countAxis is an axis with whole numbers.
func countAxis(highest float64) (float64, func(float64) string) { return rateAxis(max(highest, 3)) }

// timeAxis is an axis with round numbers in a single unit of time. highest is in seconds.
func timeAxis(highest float64) (float64, func(float64) string) {
	size, name := timeUnit(highest)
	return size * roundUp(highest/size/3), func(seconds float64) string { return humanize.Rate(seconds/size) + " " + name }
}

// newChart draws the measures of a history. The result has no Levels if there is nothing to draw.
func newChart(title string, h apitype.History, vertical axis, measures ...measure) chart {
	c := chart{Title: title, Silent: h.Silent}

	var highest float64
	for _, m := range measures {
		highest = max(highest, m.highest(h))
	}
	if len(h.Points) == 0 || (highest == 0 && measures[0].sparse) {
		return c
	}

	step, label := vertical(highest)
	for i := range 4 {
		c.Levels = append(c.Levels, tick{130 - 40*i, label(float64(i) * step)})
	}
	for _, m := range measures {
		c.Curves = append(c.Curves, m.curve(h, 3*step))
	}

	from, length := span(h)
	layout := "15:04"
	if length < 10*time.Minute {
		layout = time.TimeOnly
	} else if length > 24*time.Hour {
		layout = "Mon 15:04"
	}
	for i := range 4 {
		c.Times = append(c.Times, tick{100 * i / 3, from.Add(length * time.Duration(i) / 3).UTC().Format(layout)})
	}
	return c
}

// roundUp rounds up to 1, 2 or 5 times a power of ten.
func roundUp(value float64) float64 {
	if value <= 0 {
		return 1
	}

	power := math.Pow(10, math.Floor(math.Log10(value)))
	for _, factor := range []float64{1, 2, 5} {
		if value <= factor*power {
			return factor * power
		}
	}
	return 10 * power
}

// segment is one part of a bar that is 100 wide.
type segment struct {
	Tone     string
	X, Width float64
	count    uint64
}

// bar lays out the non-empty parts side by side, with a minimum width so that even a single event is visible. Whatever
// remains of total stays empty.
func bar(total uint64, parts ...segment) []segment {
	parts = slices.DeleteFunc(parts, func(s segment) bool { return s.count == 0 })

	const minWidth = 1.5
	shared := 100 - minWidth*float64(len(parts))

	var x float64
	for i := range parts {
		width := minWidth + shared*float64(parts[i].count)/float64(max(total, 1))
		parts[i].X = math.Round(x*10) / 10
		parts[i].Width = math.Ceil(width*10) / 10
		x += width
	}
	return parts
}

func part(tone string, count uint64) segment { return segment{Tone: tone, count: count} }

func ledgerBar(r apitype.LedgerRow) []segment {
	return bar(r.Sum(), part("delivered", r.Delivered), part("filtered", r.Filtered+r.Discarded), part("pending", r.Pending-min(r.Parked, r.Pending)),
		part("warn", r.Parked), part("dead", r.Dead+r.Lost), part("poison", r.Poison))
}

func jobBar(j apitype.Job) []segment {
	return bar(j.Total, part("delivered", j.Delivered), part("filtered", j.Skipped+j.TooEarly+j.Gone), part("dead", j.Failed))
}

// hourBars returns two SVG paths, 150 by 26: the steps with failures, and those without.
func hourBars(counts []uint32) (paths [2]string) {
	for i, n := range counts {
		if n == 0 {
			paths[1] += fmt.Sprintf("M%d 26v-1h3.5v1z", 5*i)
		} else {
			paths[0] += fmt.Sprintf("M%d 26v-%dh3.5V26z", 5*i, 3+22*uint64(n)/uint64(slices.Max(counts)))
		}
	}
	return paths
}
