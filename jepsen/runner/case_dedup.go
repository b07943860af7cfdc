//go:build linux

package runner

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/jepsen/control"
	"penstock/jepsen/workload"
)

func lastingDedup(ctx context.Context, o Options, _ int, _ time.Duration) error {
	o.Keep = "0s"
	o.Snapshot = "1MiB"
	o.Segment = "1MiB"
	o.Trailing = 16

	return onCluster(ctx, o, "lasting-dedup", func(r *run) error {
		first, err := r.write(ctx, "b10", 0, 1000)
		if err != nil {
			return err
		}

		resend := func(when string) error {
			bounded, cancel := context.WithTimeout(ctx, 60*time.Second)
			defer cancel()

			// Wait for all nodes to catch up, so that no ledger is stale.
			if err := r.healthy(bounded); err != nil {
				return err
			}
			before, err := r.anyLedger(bounded, workload.Offsets)
			if err != nil {
				return err
			}

			duplicate, err := r.write(bounded, "b10", 0, 1000)
			if err != nil {
				return fmt.Errorf("%s: %w", when, err)
			}
			for id, position := range first {
				if duplicate[id] != position {
					return fmt.Errorf("%s: %s was first at %s, the response says %s", when, id, position, duplicate[id])
				}
			}

			l, err := r.anyLedger(bounded, workload.Offsets)
			if err != nil {
				return err
			}
			if l.Accepted != before.Accepted {
				return fmt.Errorf("%s: %d events were stored, now it is %d", when, before.Accepted, l.Accepted)
			}

			r.say("lasting-dedup %s: all 1000 are duplicates of the first", when)
			return nil
		}

		if err := resend("before a restart"); err != nil {
			return err
		}

		for _, n := range r.cluster.Nodes() {
			if _, err := n.Process.Stop(ctx, 15*time.Second); err != nil {
				return err
			}
			if err := n.Process.Start(); err != nil {
				return err
			}

			bounded, cancel := context.WithTimeout(ctx, readyTimeout)
			err := r.healthy(bounded)
			cancel()
			if err != nil {
				return fmt.Errorf("after the restart of %s: %w", n.ID, err)
			}
		}
		if err := resend("after a rolling restart"); err != nil {
			return err
		}

		// Write enough that the segments with the first events can be deleted.
		for i := range 100 {
			if _, err := r.write(ctx, fmt.Sprintf("b10-fill-%d", i), 0, 1000); err != nil {
				return err
			}
		}
		if err := r.forget(ctx, first); err != nil {
			return err
		}
		if err := resend("after its log is gone"); err != nil {
			return err
		}

		if err := r.leadFromEmptyDisk(ctx); err != nil {
			return fmt.Errorf("a leader from an empty disk: %w", err)
		}
		return resend("from a leader that got its state by a snapshot")
	})
}

// forget takes snapshots until no node's log holds the first events any more.
func (r *run) forget(ctx context.Context, first map[string]string) error {
	var last uint64
	for _, position := range first {
		index, _, _ := strings.Cut(position, ".")
		n, err := strconv.ParseUint(index, 10, 64)
		if err != nil {
			return err
		}
		last = max(last, n)
	}

	bounded, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	env := r.nemesisEnv()
	err := poll(bounded, func(ctx context.Context) error {
		if _, err := r.write(ctx, "b10-more", int(time.Now().UnixMilli()%1e9), 1); err != nil {
			return err
		}
		for _, n := range r.cluster.Nodes() {
			if err := env.Snapshot(ctx, n.Host); err != nil {
				return err
			}
			if begin, err := env.First(ctx, n.Host); err != nil || begin <= last {
				return fmt.Errorf("the log of %s begins at %d (%v), the events are at %d", n.Host, begin, err, last)
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("%w: the log did not move on: %w", errVacuous, err)
	}
	return nil
}

// leadFromEmptyDisk replaces a follower's disk, lets it join under a new id and hands the leadership to it.
func (r *run) leadFromEmptyDisk(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	env := r.nemesisEnv()
	leader := r.obs.Leader()
	nodes := r.cluster.Nodes()
	i := slices.IndexFunc(nodes, func(n *control.Node) bool { return n.Host != leader })

	if err := r.cluster.LoseDisk(ctx, nodes[i]); err != nil {
		return err
	}
	old, err := r.cluster.Rename(nodes[i])
	if err != nil {
		return err
	}
	if err := nodes[i].Process.Start(); err != nil {
		return err
	}

	if err := env.Join(ctx, nodes[i].ID); err != nil {
		return err
	}
	if err := env.Remove(ctx, old); err != nil {
		return err
	}
	if err := r.healthy(ctx); err != nil {
		return err
	}

	if err := env.Transfer(ctx, nodes[i].ID); err != nil {
		return err
	}
	return poll(ctx, func(context.Context) error {
		if r.obs.Leader() != nodes[i].Host {
			return fmt.Errorf("%s does not lead", nodes[i].ID)
		}
		return nil
	})
}
