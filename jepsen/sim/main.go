// Command sim runs whole clusters of real nodes in virtual time, under random faults and workloads, and judges them with
// the checkers of the fault harness. README.md is its manual.
//
// A seed becomes a plan (plan.go, channel.go). A child process plays the plan in one testing/synctest bubble (child.go,
// run.go), on simulated machines (host.go, disk.go, bucket.go). Its steps are faults (faults.go, members.go,
// interrupt.go, destination.go, upstream.go) and actions of an operator (operator.go, replay.go). The parent collects the
// results (search.go), and makes a failed plan smaller (shrink.go). The command in ./build compiles the simulator so that a
// failed run repeats (schedule_fixed.go), and so that a seed can shrink the product's internal thresholds (./limit).
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"time"

	"penstock/jepsen/sim/limit"
)

// The exit codes are those of the fault harness.
const (
	exitBroken = 1
	exitUsage  = 2
	exitFail   = 3
)

func main() {
	if dir := os.Getenv(childVariable); dir != "" {
		playChild(dir)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	code := simulate(ctx, os.Args[1:], os.Stdout)
	stop()
	os.Exit(code)
}

type options struct {
	time, shrink      time.Duration
	seed, from        uint64
	runs, workers     int
	plan, dir         string
	keepGoing, totals bool
	vary              bool
}

func parse(args []string, out io.Writer) (o options, err error) {
	f := flag.NewFlagSet("sim", flag.ContinueOnError)
	f.SetOutput(out)
	f.DurationVar(&o.time, "for", time.Minute, "start no run after this time; -runs lifts the default")
	f.Uint64Var(&o.from, "from", rand.Uint64N(1e9)+1, "the first seed of the search")
	f.Uint64Var(&o.seed, "seed", 0, "play only this seed")
	f.StringVar(&o.plan, "plan", "", "play only the plan in this `file`")
	f.IntVar(&o.runs, "runs", 0, "stop after this many runs (default: no limit for a search, 1 for a seed or a plan)")
	f.BoolVar(&o.vary, "vary", false, "give each run of a seed or a plan a different schedule")
	f.IntVar(&o.workers, "workers", runtime.NumCPU(), "runs at a time")
	f.DurationVar(&o.shrink, "shrink", 3*time.Minute, "time for making a failed plan smaller")
	f.BoolVar(&o.keepGoing, "keep-going", false, "go on after a failure, and shrink nothing")
	f.BoolVar(&o.totals, "totals", true, "list steps, checks and rare states at the end")
	f.StringVar(&o.dir, "dir", filepath.Join(os.TempDir(), "penstock-sim"), "keep failed runs in this `directory`")

	if err = f.Parse(args); err == nil && (f.NArg() > 0 || o.workers < 1 || o.runs < 0 || o.time < time.Second) {
		err = errors.New("want only flags, -workers of at least 1, -runs of at least 0, and -for of at least 1s")
		fmt.Fprintln(out, "sim:", err)
	}

	timed := false
	f.Visit(func(f *flag.Flag) { timed = timed || f.Name == "for" })
	if !timed && o.runs > 0 {
		o.time = 24 * time.Hour
	}
	return o, err
}

// plans returns the supplier of plans that the options ask for.
func (o options) plans() (next func() (plan, bool), err error) {
	draw := func(i int) plan { return drawPlan(o.from + uint64(i)) }
	if o.seed != 0 || o.plan != "" {
		p := drawPlan(o.seed)
		if o.plan != "" {
			if p, err = readPlan(o.plan); err != nil {
				return nil, err
			}
		}
		draw = func(i int) plan {
			varied := p
			if o.vary {
				varied.Schedule += uint64(i)
			}
			return varied
		}
		o.runs = max(o.runs, 1)
	}

	i := -1
	return func() (plan, bool) {
		i++
		return draw(i), o.runs == 0 || i < o.runs
	}, nil
}

func readPlan(path string) (p plan, err error) {
	b, err := os.ReadFile(path)
	if err == nil {
		d := json.NewDecoder(bytes.NewReader(b))
		d.DisallowUnknownFields()
		err = d.Decode(&p)
	}
	if err == nil {
		err = p.validate()
	}
	if err != nil {
		return p, fmt.Errorf("read the plan %s: %w", path, err)
	}
	return p, nil
}

// simulate runs the command with the given arguments, and returns its exit code.
func simulate(ctx context.Context, args []string, out io.Writer) int {
	o, err := parse(args, out)
	if err != nil {
		return exitUsage
	}

	s := &search{out: out, dir: o.dir, workers: o.workers, keepGoing: o.keepGoing}
	if s.next, err = o.plans(); err == nil {
		err = os.MkdirAll(o.dir, 0o755)
	}
	if !scheduleIsFixed {
		fmt.Fprintln(out, `this build does not fix the order of goroutines, so a failure may not repeat; see "make bin/sim"`)
	}
	if !limit.InUse() {
		fmt.Fprintln(out, `this build keeps the real limits, and cannot tell which of them a run crosses; see "make bin/sim"`)
	}
	if o.seed == 0 && o.plan == "" {
		fmt.Fprintf(out, "seeds from %d on, for %v\n", o.from, o.time)
	}
	if err == nil {
		err = s.run(ctx, time.Now().Add(o.time), progressLine(out, o.time))
	}

	if o.totals && (len(s.failed) == 0 || o.keepGoing) {
		s.totals.print(out)
	} else {
		fmt.Fprintln(out, s.totals)
	}
	if len(s.failed) > 0 && !o.keepGoing {
		explain(ctx, out, o, s.failed[0])
	}

	switch {
	case len(s.failed) > 0:
		return exitFail
	case err != nil:
		fmt.Fprintln(out, "sim:", err)
		return exitBroken
	}
	return 0
}

// progressLine prints about twenty lines, and at most one in ten seconds.
func progressLine(out io.Writer, total time.Duration) func(totals) {
	began, last := time.Now(), time.Now()
	return func(t totals) {
		if time.Since(last) >= min(max(total/20, 10*time.Second), time.Minute) {
			last = time.Now()
			fmt.Fprintf(out, "%8v  %v\n", time.Since(began).Round(time.Second), t)
		}
	}
}

// explain shrinks a failure, and says how to see it again.
func explain(ctx context.Context, out io.Writer, o options, first failure) {
	fmt.Fprintf(out, "\nshrinking the %d steps of seed %d, for at most %v\n", len(first.plan.Steps), first.plan.Seed, o.shrink)
	f := shrink(first, time.Now().Add(o.shrink), func(p plan) (failure, bool) {
		f, err := playInChild(ctx, o.dir, p)
		return f, err == nil
	})

	fmt.Fprintf(out, "\nFAIL: seed %d breaks %q\n\n%v\n", f.plan.Seed, f.Broken, f.plan)
	for _, why := range f.Why {
		fmt.Fprintln(out, why)
	}
	fmt.Fprintf(out, "\nits timeline and log: %s\nplay it again: %s\n", f.dir, f.rerun())
}
