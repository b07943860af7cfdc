package main

import (
	"fmt"
	"os"
	"strings"
	"time"

	"penstock/internal/testkit/launch"
)

// The speed of a shared machine can change by a factor of two within minutes, which hides a difference of a tenth between
// two systems that are measured one after the other. So the systems of a row stay up together, and take short turns.

// contender is one setup under the load of one row.
type contender struct {
	setup   string
	servers []*launch.Process
	// run sends the load for about the duration d. It keeps its connections between the turns if they are costly to open.
	run func(d time.Duration) (sent, error)
}

// tally adds up a contender's turns. Rate and CPU time come from the sums, so that a rare slow turn counts in full.
type tally struct {
	events       int64
	seconds, cpu float64
	p50s         []float64
}

func (t *tally) takeTurn(c contender, d time.Duration) error {
	before := familyCPU(c.servers)
	got, err := c.run(d)
	if err != nil {
		return fmt.Errorf("%s: %w", c.setup, err)
	}

	t.cpu += familyCPU(c.servers) - before
	t.events += got.events
	t.seconds += got.seconds
	t.p50s = append(t.p50s, got.p50)
	return nil
}

func (t *tally) measured() measured {
	const unit = 100_000 // events, as in measured.serverCPU
	return measured{
		rate:      float64(t.events) / t.seconds,
		p50:       median(t.p50s),
		serverCPU: t.cpu / float64(t.events) * unit,
	}
}

// alternate measures one row for one round, in which the turns of each contender add up to at least length.
func (r *results) alternate(o options, row string, length time.Duration, contenders []contender) error {
	if !strings.Contains(row, o.only) {
		return nil
	}

	for _, c := range contenders {
		if _, err := c.run(o.warmUpTime()); err != nil {
			return fmt.Errorf("%s: warm up %s: %w", row, c.setup, err)
		}
	}
	if err := settle(o.dir); err != nil {
		return err
	}

	tallies := make([]tally, len(contenders))
	err := o.host.observe(func() error { return takeTurns(contenders, tallies, o.turn, length) })
	if err != nil {
		return fmt.Errorf("%s: %w", row, err)
	}

	for i, c := range contenders {
		m := tallies[i].measured()
		r.noteFor(c.setup).load(row, m)
		fmt.Fprintf(os.Stderr, "%-52s %-10s %7.0f/s, p50 %6.2f ms, %6.1f CPU µs\n", row, c.setup, m.rate, m.p50, toMicrosPerEvent*m.serverCPU)
	}
	return nil
}

// takeTurns rotates the order, so that no contender always inherits the background work of the same other one.
func takeTurns(contenders []contender, tallies []tally, turn, length time.Duration) error {
	for pass := 0; time.Duration(pass)*turn < length; pass++ {
		for place := range contenders {
			i := (pass + place) % len(contenders)
			if err := tallies[i].takeTurn(contenders[i], turn); err != nil {
				return err
			}
		}
	}
	return nil
}

// eachRound calls measure once for each round.
func eachRound(o options, measure func(round int) error) error {
	for round := range o.rounds {
		if err := measure(round); err != nil {
			return fmt.Errorf("round %d: %w", round+1, err)
		}
		fmt.Fprintf(os.Stderr, "%s round %d of %d\n", time.Now().Format(time.TimeOnly), round+1, o.rounds)
	}
	return nil
}

func turnsCaption(o options) string {
	return fmt.Sprintf("Medians of %d rounds, each on new clusters. In a round, a row takes about %g s for each system, in turns of about %s\n"+
		"if it has a rival. CPU is that of all servers.\n%s\n\n", o.rounds, o.seconds, o.turn, o.host)
}
