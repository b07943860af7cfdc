package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"
)

// figure is one number from one run of a cluster.
type figure struct {
	name          string
	value         float64
	lowerIsBetter bool
}

// series holds the runs of one setup. Every run has the same figures in the same order.
type series [][]figure

// values returns figure i of every run.
func (s series) values(i int) (out []float64) {
	for _, run := range s {
		out = append(out, run[i].value)
	}
	return out
}

func (s series) median(i int) float64 { return median(s.values(i)) }

// cell formats the median and the range of figure i.
func (s series) cell(i int) string {
	digits := 2
	if s.median(i) >= 100 {
		digits = 0
	}
	values := s.values(i)
	return fmt.Sprintf("%.*f (%.*f to %.*f)", digits, s.median(i), digits, slices.Min(values), digits, slices.Max(values))
}

// inTurn measures every setup o.runs times, each time on a new cluster. The order rotates, so that a drift of
// the machine affects all setups alike.
func inTurn(ctx context.Context, o options, setups []*penstock, measure func(*penstock) ([]figure, error)) ([]series, error) {
	out := make([]series, len(setups))
	for run := range o.runs {
		for turn := range setups {
			i := (turn + run) % len(setups)
			err := withCluster(o, setups[i], func() error {
				if err := warmUp(ctx, o, setups[i], jsonBatches); err != nil {
					return err
				}
				figures, err := measure(setups[i])
				out[i] = append(out[i], figures)
				return err
			})
			if err != nil {
				return nil, fmt.Errorf("%s, run %d: %w", setups[i].binary, run+1, err)
			}
			fmt.Fprintf(os.Stderr, "%s run %d of %d, setup %d of %d\n", time.Now().Format(time.TimeOnly), run+1, o.runs, i+1, len(setups))
		}
	}
	return out, nil
}

// ingestFigures returns the rate and the CPU time of each row, and then the latency of a single request.
func ingestFigures(ctx context.Context, o options, p *penstock, rows ...row) (out []figure, err error) {
	for _, r := range rows {
		m, err := measureRow(ctx, o, p, r)
		if err != nil {
			return nil, err
		}
		out = append(out, figure{r.name + ": events/s", m.rate, false}, figure{r.name + ": server CPU s", m.serverCPU, true})
	}

	if err := settle(o.dir); err != nil {
		return nil, err
	}
	m, err := measureRow(ctx, o, p, oneRequest)
	return append(out, figure{oneRequest.name + ": p50 ms", m.p50, true}), err
}

func seriesCaption(o options) string {
	return fmt.Sprintf("Median and range of %d alternating runs, each on a new cluster, with %g s for each ingest row.\n"+
		"CPU is the time of all three servers per 100 000 events.\n%s\n\n", o.runs, o.seconds, o.host)
}
