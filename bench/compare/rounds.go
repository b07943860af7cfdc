package main

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

// The setups that the parts single, slow, queues and webhooks compare.
const (
	thisBuild = "Penstock"
	oldBuild  = "old"
	theNATS   = "NATS"
	theOutbox = "outbox"
	physics   = "physical limit"
)

// build is a binary of Penstock, with the name of its setup.
type build struct{ setup, binary string }

// builds returns the binary under test, and the one of -old if there is one. Their order changes with each round, because the
// cluster that is started first runs a few percent slower.
func (o *options) builds(round int) []build {
	own, old := build{thisBuild, o.binary}, build{oldBuild, o.old}
	switch {
	case o.old == "":
		return []build{own}
	case round%2 == 1:
		return []build{old, own}
	}
	return []build{own, old}
}

// The units at the end of a figure's name. Only for perSecond is more better.
const (
	perSecond   = ": events/s"
	latency     = ": p50 ms"
	cpuPerEvent = ": CPU µs per event"
)

// results holds each figure of each setup, with one value for each round.
type results struct {
	names  []string // of the figures, in the order of their first value
	values map[key][]float64
}

// note records one value of a figure.
type note func(figure string, value float64)

// toMicrosPerEvent converts the CPU time in a measured, which is in seconds per 100,000 events, to microseconds per event.
const toMicrosPerEvent = 1e6 / 100_000

// load records the rate, the median latency and the servers' CPU time that were measured under the named load.
func (n note) load(name string, m measured) {
	n(name+perSecond, m.rate)
	n(name+latency, m.p50)
	n(name+cpuPerEvent, toMicrosPerEvent*m.serverCPU)
}

// turn is one setup's part of a round.
type turn struct {
	setup   string
	measure func(note) error
}

// inRounds gives each setup its turn in every round. The order rotates, so that a drift of the machine affects all alike.
func (r *results) inRounds(o options, turns []turn) error {
	turns = slices.DeleteFunc(turns, func(t turn) bool { return !strings.Contains(t.setup, o.only) })
	for round := range o.rounds {
		for i := range turns {
			t := turns[(i+round)%len(turns)]
			if err := t.measure(r.noteFor(t.setup)); err != nil {
				return fmt.Errorf("%s, round %d: %w", t.setup, round+1, err)
			}
			fmt.Fprintf(os.Stderr, "%s round %d of %d: %s\n", time.Now().Format(time.TimeOnly), round+1, o.rounds, t.setup)
		}
	}
	return nil
}

func (r *results) noteFor(setup string) note {
	if r.values == nil {
		r.values = map[key][]float64{}
	}

	return func(figure string, value float64) {
		if !slices.Contains(r.names, figure) {
			r.names = append(r.names, figure)
		}
		r.values[key{setup, figure}] = append(r.values[key{setup, figure}], value)
	}
}

// of returns the median of a figure, or NaN if it was not measured.
func (r *results) of(setup, figure string) float64 {
	if values := r.values[key{setup, figure}]; len(values) > 0 {
		return median(values)
	}
	return math.NaN()
}

// against divides Penstock's figure by that of another setup in each round, and returns the median. So a drift of the
// machine between the rounds cancels out.
func (r *results) against(setup, figure string) ratio {
	own, other := r.values[key{thisBuild, figure}], r.values[key{setup, figure}]
	var pairs []float64
	for round := range min(len(own), len(other)) {
		pairs = append(pairs, own[round]/other[round])
	}

	if len(pairs) == 0 {
		return ratio{figure + " ÷ " + setup, math.NaN()}
	}
	return ratio{figure + " ÷ " + setup, median(pairs)}
}

// againstOld compares each figure that the old binary has too.
func (r *results) againstOld() (ratios []ratio) {
	for _, figure := range r.names {
		if len(r.values[key{oldBuild, figure}]) > 0 {
			ratios = append(ratios, r.against(oldBuild, figure))
		}
	}
	return ratios
}

// table has the medians, and the range of Penstock's values.
func (r *results) table(setups ...string) string {
	if len(r.againstOld()) > 0 {
		setups = append([]string{oldBuild}, setups...)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "| | %s | its range | %s |\n|---|%s\n", thisBuild, strings.Join(setups, " | "), strings.Repeat("---:|", 2+len(setups)))

	for _, figure := range r.names {
		span := ""
		if own := r.values[key{thisBuild, figure}]; len(own) > 0 {
			span = number(slices.Min(own)) + " to " + number(slices.Max(own))
		}

		fmt.Fprintf(&b, "| %s | %s | %s |", figure, number(r.of(thisBuild, figure)), span)
		for _, setup := range setups {
			fmt.Fprintf(&b, " %s |", number(r.of(setup, figure)))
		}
		b.WriteString("\n")
	}
	return b.String()
}

// number formats a value with at least three digits, and NaN as nothing.
func number(v float64) string {
	switch {
	case math.IsNaN(v):
		return ""
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

func roundsCaption(o options) string {
	return fmt.Sprintf("Medians of %d rounds in turn, each on new clusters, with %g s for each row. CPU is that of all servers.\n%s\n\n",
		o.rounds, o.seconds, o.host)
}
