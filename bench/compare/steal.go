package main

import (
	"fmt"
	"math"
	"os"
	"strings"
)

// A virtual machine shares its cores. The time that the host gives to other machines ("steal") can change a
// result by a third. So a measurement with more than maxSteal of steal is repeated. The try with the least
// steal counts, whatever its result.
const (
	maxSteal     = 0.03
	stolenTries  = 4  // for one measurement
	stolenBudget = 40 // repeats in one part, in case the host is never quiet
)

// disturbance records the steal during the measurements of one part.
type disturbance struct {
	shares []float64 // stolen share of the CPU, for each counted measurement
	again  int
}

// undisturbed repeats measure until the steal is low or the tries are used up.
func undisturbed[T any](d *disturbance, measure func() (T, error)) (best T, err error) {
	least := math.Inf(1)
	for try := 1; ; try++ {
		var v T
		share, err := stolenDuring(func() (err error) {
			v, err = measure()
			return err
		})
		if err != nil {
			return best, err
		}

		if share < least {
			best, least = v, share
		}

		if least <= maxSteal || try == stolenTries || d.again == stolenBudget {
			d.shares = append(d.shares, least)
			return best, nil
		}

		d.again++
		fmt.Fprintf(os.Stderr, "  the host took %.0f %% of the CPU: again\n", 100*share)
	}
}

// observe records the steal during measure, without repeating it. That suits systems that take turns, which all suffer alike.
func (d *disturbance) observe(measure func() error) error {
	share, err := stolenDuring(measure)
	d.shares = append(d.shares, share)
	return err
}

// stolenDuring returns the share of the CPU that the host took while measure ran.
func stolenDuring(measure func() error) (float64, error) {
	before, err := cpuTimes()
	if err != nil {
		return 0, err
	}
	if err := measure(); err != nil {
		return 0, err
	}

	after, err := cpuTimes()
	return after.since(before), err
}

// String says how disturbed the measurements were.
func (d *disturbance) String() string {
	if len(d.shares) == 0 {
		return ""
	}

	over := 0
	for _, share := range d.shares {
		if share > maxSteal {
			over++
		}
	}
	return fmt.Sprintf("The host took a median of %.1f %% of the CPU for other machines, and more than %.0f %% in %d of %d measurements.",
		100*median(d.shares), 100*maxSteal, over, len(d.shares))
}

// cpuTime is the total and the stolen time of all cores since boot, in ticks.
type cpuTime struct{ all, stolen int64 }

func (t cpuTime) since(before cpuTime) float64 {
	return float64(t.stolen-before.stolen) / float64(max(1, t.all-before.all))
}

func cpuTimes() (t cpuTime, err error) {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return t, err
	}

	line, _, _ := strings.Cut(string(b), "\n")
	var ticks [8]int64 // user, nice, system, idle, iowait, irq, softirq, steal: proc_stat(5)
	if _, err := fmt.Sscanf(line, "cpu %d %d %d %d %d %d %d %d", &ticks[0], &ticks[1], &ticks[2], &ticks[3], &ticks[4], &ticks[5], &ticks[6], &ticks[7]); err != nil {
		return t, fmt.Errorf("/proc/stat: %w", err)
	}

	for _, n := range ticks {
		t.all += n
	}
	t.stolen = ticks[7]
	return t, nil
}
