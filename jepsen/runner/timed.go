//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/destination"
	"penstock/jepsen/nemesis"
	"penstock/jepsen/workload"
)

// minWindow leaves a margin for the uncertainty of the window's end.
const minWindow = 10 * time.Second

// OwnClocks reports whether the nodes of such a run need wall clocks of their own.
func (o Options) OwnClocks() bool {
	kinds, _ := nemesis.Expand(o.Nemesis)
	return len(o.Clocks) > 0 || slices.ContainsFunc(kinds, func(kind string) bool { f, _ := nemesis.Find(kind); return f.Clocks })
}

// completeClocks gives the nodes their own wall clocks if a fault needs them, and validates the clock and window options.
func (o *Options) completeClocks() error {
	if o.OwnClocks() && len(o.Clocks) == 0 {
		o.Clocks = make([]time.Duration, o.Nodes)
	}
	if o.OwnClocks() && o.Window == 0 && o.Time >= 3*minWindow {
		o.Window = min(time.Minute, o.Time/3).Truncate(time.Second)
	}

	if len(o.Clocks) > 0 && len(o.Clocks) != o.Nodes {
		return fmt.Errorf("%d clocks for %d nodes", len(o.Clocks), o.Nodes)
	}
	if o.Window != 0 && (o.Window < minWindow || o.Window > o.Time) {
		return fmt.Errorf("window %v: want %v to the time of the run, in which it is to end", o.Window, minWindow)
	}
	return nil
}

// ttl returns the retry ttl of the timed channel.
func (o Options) ttl() time.Duration { return o.Window / 2 }

// layTimed makes the channel whose window and budgets end during the run.
func (r *run) layTimed(ctx context.Context) error {
	if r.o.Window == 0 {
		return nil
	}

	r.bases[workload.TimedHook] = r.bases[webhooks()[0]]
	ctx, cancel := context.WithTimeout(ctx, formTimeout)
	defer cancel()
	return errors.Join(
		r.setDestination(ctx, workload.TimedHook, string(destination.Picky)),
		workload.Apply(ctx, r.admin, workload.TimedSpec(r.bases[workload.TimedHook], r.o.Window, r.o.ttl())))
}

// slowDown holds the first packet of each connection between the nodes.
func (r *run) slowDown(ctx context.Context) error {
	if r.o.SlowStart == 0 {
		return nil
	}

	var peers []string
	for _, n := range r.cluster.Nodes() {
		peers = append(peers, n.Addr)
	}

	for _, n := range r.cluster.Nodes() {
		d, err := control.SlowConnects(ctx, r.cluster.Net, n.Host, r.o.SlowStart, slices.DeleteFunc(slices.Clone(peers), func(a string) bool { return a == n.Addr })...)
		if err != nil {
			return err
		}
		r.slow = append(r.slow, d)
	}
	return nil
}

// speedUp ends what slowDown began.
func (r *run) speedUp(ctx context.Context) error {
	var errs []error
	for _, d := range r.slow {
		r.say("%d connections to %s took %v each until the cluster had formed", d.Packets(), d.Host(), r.o.SlowStart)
		errs = append(errs, d.Stop(ctx))
	}
	r.slow = nil
	return errors.Join(errs...)
}
