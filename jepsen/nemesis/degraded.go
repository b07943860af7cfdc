//go:build linux

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

const (
	// slowDisksTime is longer than the leases that slow disks could keep from being renewed.
	slowDisksTime = 5 * time.Second
	// lagTime lets a node fall far behind.
	lagTime = 20 * time.Second
	// diskPauseTime is longer than a node waits for its disk before it exits.
	diskPauseTime = 15 * time.Second
)

func degradedFaults() []Fault {
	const delayed = "delayed calls in the trace"
	faults := []Fault{
		{
			Name:      "slow-disks",
			Nodes:     -1,
			What:      "every fsync of every node takes 450 to 650 ms longer; the cluster must make progress meanwhile",
			Confirmed: delayed,
			begin:     slowDisks,
			end:       countTrace,
		},
		{
			Name:      "slow-election",
			Nodes:     -1,
			What:      "the leader is killed while the fsyncs of one or all others take 200 to 300 ms longer; they must make progress without it",
			Confirmed: delayed,
			begin:     slowElection,
			end:       countTrace,
		},
		{
			Name:      "blackhole",
			Nodes:     -1,
			What:      "the open connections between the nodes die silently, while new ones work; every node must make progress",
			Confirmed: "packets were counted by the rules",
			begin:     blackhole,
			end:       countHits,
		},
		{
			Name:      "lag",
			Nodes:     -1,
			What:      "every fsync of a follower that owns an emitter takes 1 to 2 s longer; the others must make progress meanwhile",
			Confirmed: delayed,
			begin:     lag,
			end:       countTrace,
		},
		{
			Name:      "disk-pause",
			Nodes:     -1,
			What:      "no fsync returns for 15 s on any node; restarting those that exit must be enough",
			Confirmed: "a node ended with exit code 10",
			begin:     pauseDisks,
		},
	}

	for i := range faults {
		faults[i].Alone, faults[i].Degrades = true, true
	}
	return faults
}

func slowDisks(ctx context.Context, a *Action) error {
	if err := a.delayFsyncs(450*time.Millisecond, 650*time.Millisecond); err != nil {
		return err
	}

	until(ctx, time.Now().Add(slowDisksTime))
	a.requireProgress(ctx, "during", a.Nodes)
	return nil
}

func slowElection(ctx context.Context, a *Action) error {
	nodes := a.hosts(true)
	leader, survivors := nodes[0], nodes[1:]
	a.Nodes = survivors
	if a.Rand.IntN(2) == 0 {
		a.Nodes = survivors[:1]
	}

	if err := a.delayFsyncs(200*time.Millisecond, 300*time.Millisecond); err != nil {
		return err
	}
	until(ctx, time.Now().Add(time.Second)) // for strace to attach

	a.later(func(ctx context.Context) error { return restart(ctx, a, leader) })
	if _, err := leader.Process.Kill(ctx); err != nil {
		return err
	}

	a.requireProgress(ctx, "during", survivors)
	return nil
}

// blackhole drops the packets of each open connection by its ports, as a firewall does that has lost its table.
func blackhole(ctx context.Context, a *Action) error {
	var rules []control.Rule
	for _, at := range a.Nodes {
		connections, err := a.Cluster.Net.Connections(ctx, at.Host)
		if err != nil {
			return err
		}

		for _, c := range connections {
			i := slices.IndexFunc(a.Nodes, func(n *control.Node) bool { return n.Addr == c.Remote.Addr().Unmap().String() })
			if i < 0 {
				continue // a client or a destination
			}

			rule := a.dropping(at, a.Nodes[i])
			rule.Match = append(rule.Match, "-p", "tcp", "--sport", strconv.Itoa(int(c.Remote.Port())), "--dport", strconv.Itoa(int(c.Local.Port())))
			rules = append(rules, rule)
		}
	}

	for _, rule := range rules {
		if err := a.rule(ctx, rule); err != nil {
			return err
		}
	}

	a.requireProgress(ctx, "during", a.Nodes)
	return nil
}

func lag(ctx context.Context, a *Action) error {
	slow := a.owningFollower(ctx)
	others := slices.DeleteFunc(a.Cluster.Nodes(), func(n *control.Node) bool { return n == slow })
	a.Nodes = []*control.Node{slow}
	if err := a.delayFsyncs(time.Second, 2*time.Second); err != nil {
		return err
	}

	until(ctx, time.Now().Add(lagTime))
	a.requireProgress(ctx, "during", others)
	return nil
}

// owningFollower returns a follower that owns an emitter, or any follower if none does.
func (a *Action) owningFollower(ctx context.Context) *control.Node {
	followers := a.hosts(true)[1:]
	for _, emitter := range a.Emitters {
		owner, _ := a.Owner(ctx, emitter, "") // an unknown owner matches no node
		if i := slices.IndexFunc(followers, func(n *control.Node) bool { return n.Host == owner }); i >= 0 {
			return followers[i]
		}
	}
	return followers[0]
}

func pauseDisks(ctx context.Context, a *Action) error {
	for _, n := range a.Nodes {
		a.allow(n, control.ExitDiskFault)
	}
	a.later(func(ctx context.Context) error { return restartStalled(ctx, a) })

	if err := a.delayFsyncs(diskPauseTime, diskPauseTime); err != nil {
		return err
	}
	until(ctx, time.Now().Add(diskPauseTime-a.Hold))
	return nil
}

// restartStalled starts the nodes that have exited, after the pause that a supervisor makes.
func restartStalled(ctx context.Context, a *Action) error {
	until(ctx, time.Now().Add(2*time.Second))

	ended := slices.DeleteFunc(slices.Clone(a.Nodes), func(n *control.Node) bool { return n.Process.Running() })
	if len(ended) == 0 {
		return errors.New("no node noticed the pause")
	}

	a.confirm("%d nodes ended", len(ended))
	return each(ended, func(n *control.Node) error { return restart(ctx, a, n) })
}

// delayFsyncs draws one delay, and adds it to every fsync of the action's nodes.
func (a *Action) delayFsyncs(least, most time.Duration) error {
	delay := least + time.Duration(a.Rand.Int64N(int64(most-least)+1))
	a.log(history.Note, "each fsync takes %v longer", delay.Round(time.Millisecond))

	for _, n := range a.Nodes {
		if _, err := a.trace(n, fmt.Sprintf("delay_exit=%d", delay.Microseconds())); err != nil {
			return err
		}
	}
	return nil
}

// requireProgress records a violation unless new events through each of the nodes are acknowledged and delivered in time.
func (a *Action) requireProgress(ctx context.Context, when string, through []*control.Node) {
	// The limit of the calling step must not shorten the time that the cluster gets.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.ProgressTimeout)
	defer cancel()

	began := time.Now()
	if err := each(through, func(n *control.Node) error { return a.Progress(ctx, n.Host) }); err != nil {
		a.log(history.Violation, "no progress for %v %s the fault: %v", a.ProgressTimeout, when, err)
		return
	}
	a.log(history.Note, "progress %s the fault took %v", when, time.Since(began).Round(time.Millisecond))
}
