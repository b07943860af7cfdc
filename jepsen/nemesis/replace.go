//go:build linux

package nemesis

import (
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/history"
)

func loseDisk(ctx context.Context, a *Action) error {
	n := a.Nodes[0]
	if err := replace(ctx, a, n); err != nil { // the cluster is healthy, so this must succeed
		a.log(history.Violation, "%s could not be replaced: %v", n.Host, err)
		return err
	}

	a.confirm("%s was rejected with exit code %d, and joined as %s", n.Host, control.ExitWiped, n.ID)
	return nil
}

// replace gives a node an empty disk, sees it rejected under its old id, and lets it join under a new one.
func replace(ctx context.Context, a *Action, n *control.Node) error {
	// An operator erases a disk only after the node that was replaced before has copied the history.
	if err := a.HistoryShared(ctx); err != nil {
		return fmt.Errorf("wait for the copy of the history: %w", err)
	}
	if err := a.Cluster.LoseDisk(ctx, n); err != nil {
		return err
	}

	defer n.Allow(control.ExitWiped)()
	if err := n.Process.Start(); err != nil {
		return err
	}

	waitCtx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	exit, err := n.Process.Wait(waitCtx)
	switch {
	case err != nil:
		a.log(history.Violation, "%s runs under its old id on an empty disk", n.ID)
		if _, err := n.Process.Kill(ctx); err != nil {
			return err
		}
	case exit.Code != control.ExitWiped:
		a.log(history.Violation, "%s ended with %v on an empty disk, want exit code %d", n.ID, exit, control.ExitWiped)
	default:
		a.log(history.Note, "%s was rejected with %v", n.ID, exit)
	}

	// Remove whatever the rejected start has left on the disk.
	if err := a.Cluster.LoseDisk(ctx, n); err != nil {
		return err
	}

	old, err := a.Cluster.Rename(n)
	if err != nil {
		return err
	}
	if err := n.Process.Start(); err != nil {
		return err
	}
	a.started(n)

	if err := a.Join(ctx, n.ID); err != nil {
		return fmt.Errorf("join %s: %w", n.ID, err)
	}
	return a.Remove(ctx, old)
}

// replaceTimeout allows three to seven nodes to start twice each and catch up, on a busy machine.
const replaceTimeout = 150 * time.Second

// joinTimeout limits the replacement of a single node.
const joinTimeout = 40 * time.Second

// replaceAll replaces every node in turn, the leader last. Deliveries that were pending at the start can then survive only
// through the snapshot and log that each new node receives. Every snapshot but the first comes from a node that itself
// started from a snapshot.
func replaceAll(ctx context.Context, a *Action) error {
	if err := cutLogs(ctx, a); err != nil {
		return err
	}

	for _, e := range a.Emitters {
		if e == "strict" {
			continue // it gives up soon: its deliveries would not stay pending
		}
		if err := a.Destination(ctx, e, "503"); err != nil {
			return err
		}
		a.later(func(ctx context.Context) error { return a.Destination(ctx, e, "ok") })
	}

	a.later(func(ctx context.Context) error {
		return each(a.Nodes, func(n *control.Node) error { return restart(ctx, a, n) })
	})

	// Make sure that the newest snapshot covers the deliveries that were pending when the destinations failed.
	for range 2 {
		if err := snapshots(ctx, a); err != nil {
			return err
		}
	}

	leader := a.Leader()
	order := slices.Clone(a.Nodes)
	slices.SortStableFunc(order, func(x, y *control.Node) int { return rank(x.Host != leader) - rank(y.Host != leader) })

	for i, n := range order {
		joinCtx, cancel := context.WithTimeout(ctx, joinTimeout)
		err := replace(joinCtx, a, n)
		cancel()
		if err != nil { // no other fault acts and a majority holds everything: it must work
			a.log(history.Violation, "%s could not be replaced within %v: %v", n.Host, joinTimeout, err)
			return err
		}

		if err := a.Healthy(ctx); err != nil {
			a.log(history.Violation, "after %s was replaced not all nodes are well: %v", n.Host, err)
			return err
		}
		if i == len(order)-1 {
			break
		}

		if err := a.Transfer(ctx, n.ID); err != nil {
			a.log(history.Violation, "the leadership could not be handed to %s: %v", n.ID, err)
			return err
		}
		a.log(history.Note, "%s leads", n.ID)
		if err := a.Snapshot(ctx, n.Host); err != nil {
			a.log(history.Note, "%v", err)
		}
	}

	a.confirm("%d nodes were rejected with exit code %d and joined anew", len(order), control.ExitWiped)
	return nil
}

// cutLogs takes snapshots until every log begins above its first entries, as far as the channels' retention
// lets it.
func cutLogs(ctx context.Context, a *Action) error {
	for range 10 {
		if err := snapshots(ctx, a); err != nil {
			return err
		}

		cut := 0
		for _, n := range a.Nodes {
			if first, err := a.First(ctx, n.Host); err == nil && first > 2 {
				cut++
			}
		}
		if cut == len(a.Nodes) {
			a.log(history.Note, "every log begins behind a snapshot")
			return nil
		}
	}

	a.log(history.Note, "not every log was cut: new nodes may get the log instead of a snapshot")
	return nil
}

// snapshots lets some seconds of writes pass, then every node takes a snapshot.
func snapshots(ctx context.Context, a *Action) error {
	if err := sleep(ctx, 2*time.Second); err != nil {
		return err
	}

	for _, n := range a.Nodes {
		if err := a.Snapshot(ctx, n.Host); err != nil {
			a.log(history.Note, "%v", err)
		}
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
