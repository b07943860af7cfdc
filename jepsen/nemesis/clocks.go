//go:build linux

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

func clockFaults() []Fault {
	return []Fault{{
		Name:   "clocks",
		Nodes:  -1,
		Alone:  true,
		Clocks: true,
		Bound:  clocksTimeout,
		What: "the wall clocks are stepped, together or one after the other, forwards or backwards, by 20 s, 10 min, hours, or to 1970; then the leader " +
			"hands over, is killed, or all nodes are down for 30 s",
		Confirmed: "the Date of the nodes' responses",
		begin:     stepClocks,
	}}
}

const (
	clocksTimeout  = 100 * time.Second
	outageDuration = 30 * time.Second
	dateSlack      = 3 * time.Second // a Date has whole seconds, and a response takes its time
)

// clockStep is one way to change the clocks. The steps run in a fixed order, regardless of the seed, so that a run of a few
// minutes covers them all.
type clockStep struct {
	what   string
	to     func(i int) time.Duration            // how far the clock of the i-th node is then ahead of the machine's
	pause  time.Duration                        // between two nodes; 0: all at once
	before func(context.Context, *Action) error // nil: nothing
	after  func(context.Context, *Action) error
}

func clockSteps() []clockStep {
	all := func(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }
	return []clockStep{
		{"all are set right", all(0), 0, nil, handOver},
		{"all go 2 h forwards", all(2 * time.Hour), 0, nil, killLeader},
		{"all are set right during an outage", all(0), 0, endAll, endOutage},
		{"one after the other goes 10 min backwards", all(-10 * time.Minute), time.Second, nil, handOver},
		{"all fall back to 1970", func(int) time.Duration { return To1970() }, 0, nil, handOver},
		{"one after the other is set right", all(0), time.Second, nil, killLeader},
		{"they are apart by 20 s and by hours", func(i int) time.Duration {
			return []time.Duration{20 * time.Second, -5 * time.Hour, 7 * time.Hour}[i%3]
		}, 0, nil, handOver},
		{"all go 3 h backwards during an outage", all(-3 * time.Hour), 0, endAll, endOutage},
	}
}

// To1970 returns the offset of a clock that has lost its time: it began at 0 a day ago.
func To1970() time.Duration { return -time.Since(time.Unix(0, 0)) + 24*time.Hour }

// stepClocks performs the next clockStep. The nodes keep running, unless the step includes an outage.
func stepClocks(ctx context.Context, a *Action) error {
	steps := clockSteps()
	step := steps[int(a.clockSteps.Add(1)-1)%len(steps)]
	a.log(history.Note, "%s", step.what)

	a.later(func(ctx context.Context) error {
		return each(a.Nodes, func(n *control.Node) error { return restart(ctx, a, n) })
	})
	if step.before != nil {
		if err := step.before(ctx, a); err != nil {
			return err
		}
	}

	for i, n := range a.Cluster.Nodes() {
		if err := n.Clock.Step(step.to(i)); err != nil {
			return err
		}
		if step.pause > 0 {
			if err := sleep(ctx, step.pause); err != nil {
				return err
			}
		}
	}

	if err := step.after(ctx, a); err != nil {
		return err
	}
	return confirmClocks(ctx, a)
}

// confirmClocks verifies that each node reports the time of its own clock.
func confirmClocks(ctx context.Context, a *Action) error {
	err := each(a.Cluster.Nodes(), func(n *control.Node) error {
		for {
			date, err := a.Date(ctx, n.Host)
			if off := time.Until(date) - n.Clock.Offset(); err == nil && off.Abs() > dateSlack {
				return fmt.Errorf("it says %v, which is %v off", date, off.Round(time.Second))
			}
			if err == nil {
				return nil
			}
			if sleepErr := sleep(ctx, 200*time.Millisecond); sleepErr != nil {
				return errors.Join(err, sleepErr)
			}
		}
	})
	if err != nil {
		return err
	}

	a.confirm("each node tells the time of its clock")
	return nil
}

// endAll begins an outage.
func endAll(ctx context.Context, a *Action) error {
	return each(a.Nodes, func(n *control.Node) error {
		exit, err := n.Process.Kill(ctx)
		if err == nil && exit.Signal != syscall.SIGKILL {
			return fmt.Errorf("ended with %v, not by the kill", exit)
		}
		return err
	})
}

// endOutage waits for outageDuration, and then restarts the nodes.
func endOutage(ctx context.Context, a *Action) error {
	if err := sleep(ctx, outageDuration); err != nil {
		return err
	}
	return each(a.Nodes, func(n *control.Node) error { return restart(ctx, a, n) })
}

// handOver transfers the leadership to the next node.
func handOver(ctx context.Context, a *Action) error {
	leader, err := awaitLeader(ctx, a)
	if err != nil {
		return err
	}

	nodes := a.Cluster.Nodes()
	for i, n := range nodes {
		if n == leader {
			next := nodes[(i+1)%len(nodes)]
			a.log(history.Note, "%s hands over to %s", leader.ID, next.ID)
			return a.Transfer(ctx, next.ID)
		}
	}
	return nil
}

func killLeader(ctx context.Context, a *Action) error {
	leader, err := awaitLeader(ctx, a)
	if err != nil {
		return err
	}

	exit, err := leader.Process.Kill(ctx)
	if err != nil {
		return err
	}
	a.log(history.Note, "%s, the leader, ended with %v", leader.ID, exit)

	// Give another node time to become the leader.
	if err := sleep(ctx, failoverTime); err != nil {
		return err
	}
	return restart(ctx, a, leader)
}

// awaitLeader waits until the cluster has a leader, and returns it.
func awaitLeader(ctx context.Context, a *Action) (*control.Node, error) {
	for {
		host := a.Leader()
		for _, n := range a.Cluster.Nodes() {
			if n.Host == host {
				return n, nil
			}
		}
		if err := sleep(ctx, 100*time.Millisecond); err != nil {
			return nil, fmt.Errorf("no node leads: %w", err)
		}
	}
}
