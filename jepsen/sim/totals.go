package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"
)

// totals sums up the runs of a search.
type totals struct {
	seeds, failed int
	virtual       time.Duration
	events        int64
	steps         map[string]int // by kind
	// passed and reached count runs, by check and by state.
	passed, reached map[string]int
}

func (t *totals) add(r result) {
	if t.seeds == 0 {
		t.steps, t.passed, t.reached = map[string]int{}, map[string]int{}, map[string]int{}
	}

	t.seeds++
	t.virtual += r.Virtual
	t.events += r.Events
	if r.Broken != "" {
		t.failed++
	}

	for kind, n := range r.Steps {
		t.steps[kind] += n
	}
	for name, n := range r.Passed {
		t.passed[name] += n
	}
	for _, state := range r.Reached {
		t.reached[state]++
	}
}

func (t totals) String() string {
	steps := 0
	for _, n := range t.steps {
		steps += n
	}
	return fmt.Sprintf("%d seeds, %d failed, %.1f virtual hours, %d events, %d steps", t.seeds, t.failed, t.virtual.Hours(), t.events, steps)
}

// print lists every kind and every rare state, also those that no run has had.
func (t totals) print(w io.Writer) {
	var kinds []string
	for _, k := range allKinds() {
		kinds = append(kinds, k.name)
	}

	table(w, "steps that took effect", kinds, t.steps)
	table(w, "runs in which a check had something to compare, and passed", slices.Sorted(maps.Keys(t.passed)), t.passed)
	table(w, "runs that reached a rare state", rareStates(), t.reached)
	fmt.Fprintf(w, "\n%v\n", t)
}

func table(w io.Writer, title string, names []string, counts map[string]int) {
	fmt.Fprintf(w, "\n%s:\n", title)
	for _, name := range names {
		fmt.Fprintf(w, "%8d  %s\n", counts[name], name)
	}
}
