package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/internal/vfs/errfs"
)

// A new node has history to copy only if it begins with a snapshot, and it gets one only if the leader's log no longer begins
// with the first entry. A plan with Keep is too short for that to happen by itself.

// cutLogFault runs first, because the first event of a client keeps all later entries for an hour.
var cutLogFault = kind{name: cutLogKind, targets: cuttable, do: cutLog, first: true, harmless: true}

const (
	cutLogKind = "cut-log"

	// archiveChannel has no emitters and keeps its events, so they are history as soon as they are accepted.
	archiveChannel = "archive"

	// firstPayload is the oldest entry that a node copies, because the first two never hold events.
	firstPayload = 3

	// copyFilePart is in the name of a segment of copied history until that is complete.
	copyFilePart = ".older"

	// copyTimeout allows for the smallest limits, with which a copy takes hundreds of steps.
	copyTimeout = 5 * time.Minute
)

func cuttable(p plan) []string { return only(p.Keep && p.Nodes > 2, []string{"all"}) }

// drawHistoryCopy lets two in three suitable plans cut their log, and later lose one disk or all of them.
func (p *plan) drawHistoryCopy() {
	d := newDice(p.Seed ^ 1<<61) // its own dice, so that it does not shift the other draws
	if len(cuttable(*p)) == 0 || d.oneIn(3) {
		return
	}

	node := fmt.Sprint("n", 1+d.IntN(p.Nodes))
	loss := step{At: p.Time/4 + d.upTo(p.Time/2), For: d.upTo(5 * time.Second), Kind: "lost-disk", Target: node, Seed: d.Uint64()}
	if d.oneIn(2) {
		loss.Kind, loss.Target = "replace-all", "all"
	}
	p.Steps = append(p.Steps, loss)

	// A full disk makes the new node delete its copies, and fetch them again afterwards.
	if d.oneIn(3) {
		at := loss.At + 15*time.Second + d.upTo(20*time.Second)
		p.Steps = append(p.Steps, step{At: at, For: d.upTo(10 * time.Second), Kind: "disk-full", Target: node, Seed: d.Uint64()})
	}

	slices.SortStableFunc(p.Steps, func(a, b step) int { return cmp.Compare(a.At, b.At) })
	p.Steps = slices.Insert(p.Steps, 0, step{Kind: cutLogKind, Target: "all", Seed: d.Uint64()})
}

func (p plan) cutsLog() bool {
	return slices.ContainsFunc(p.Steps, func(s step) bool { return s.Kind == cutLogKind })
}

// keepsHistory reports whether the cluster must keep the delivered events through the loss of any disks, one at a time.
func (p plan) keepsHistory() bool { return p.Keep && !p.Tight && !p.Bucket }

// cutLog fills the first segment with events that nobody keeps, and takes snapshots until every node has deleted it. It then
// writes some history.
func cutLog(a *action) {
	for range 3 {
		a.writeBulk(a.hosts[0], largeEventBytes)
	}

	isWhole := func(h *host) bool { return a.statusOf(h).BaseIndex < firstPayload }
	cut := a.until("every log is cut", func(context.Context) error {
		a.writeBulk(a.hosts[0], 1) // a snapshot needs a new entry, and Raft always keeps the newest ones
		for _, h := range a.hosts {
			a.takeSnapshot(h)
		}

		if i := slices.IndexFunc(a.hosts, isWhole); i >= 0 {
			return fmt.Errorf("%s still has its first entries", a.hosts[i].name)
		}
		return nil
	})

	if !cut {
		return
	}
	a.cutAt = a.clock.Now()
	a.confirm("up to %d", a.statusOf(a.hosts[0]).BaseIndex)

	// A snapshot brings the log from the oldest pending event on. In many plans one of the clients' first events stays pending,
	// so without these there would be nothing to copy.
	for range 20 + a.IntN(100) {
		size := 100
		if a.oneIn(10) {
			size += a.IntN(largeEventBytes / 2)
		}
		a.writeRandom(a.hosts[0], archiveChannel, size)
	}
}

// crashDuringCopy sets a trap that ends the node while it stores a segment of copied history. The returned function waits a
// little for that, and returns when the node runs again.
func (a *action) crashDuringCopy(h *host) (await func()) {
	seed, keep := a.Uint64(), pick(a.dice, 0, 0.5, 0.9)
	end := func() { h.cutPower(seed, keep) }
	if a.oneIn(3) || slices.ContainsFunc(a.plan.Steps, func(s step) bool { return s.Kind == clockFault.name }) {
		end = func() { h.kill("killed") } // no plan has both power cuts and wrong clocks
	}

	restarted := make(chan struct{})
	crashNow := func() {
		release := h.hold(end)
		a.reach(crashedDuringCopy)
		time.AfterFunc(time.Second, func() { release(); close(restarted) })
	}

	after := a.upTo(4 * a.plan.Fsync)
	t := &trap{kind: pick(a.dice, errfs.Write, errfs.Sync, errfs.Rename), part: copyFilePart}
	t.spring = func() { time.AfterFunc(after, crashNow) }
	if !h.trap.CompareAndSwap(nil, t) {
		return func() {}
	}
	return func() { sprung(h, t, restarted) }
}

// awaitDispensable waits until the cluster is healthy and none of the nodes has history that all others lack, as an operator
// does before erasing a disk or forcing a removal. It returns false after a timeout.
func (a *action) awaitDispensable(hosts ...*host) bool {
	return a.until("the cluster is healthy, and no history depends on one node", func(ctx context.Context) error {
		if err := a.healthy(ctx); err != nil || !a.plan.keepsHistory() {
			return err
		}

		// Ask every node, because only a node itself knows at once that it has deleted its copies.
		statuses, err := a.statuses(ctx)
		for _, s := range statuses {
			for _, h := range hosts {
				// An unreachable member never has sole_history_until.
				if m, _ := s.Member(h.nodeID()); !m.Reachable || !m.SoleHistoryUntil.IsZero() {
					return fmt.Errorf("%s reports %+v", s.NodeID, m)
				}
			}
		}
		return err
	})
}

// historyCopied fails unless every node's log reaches back to the horizon, or as far as the longest log.
func (r *run) historyCopied(ctx context.Context) error {
	statuses, err := r.statuses(ctx)
	if err != nil {
		return err
	}

	longest := slices.MinFunc(statuses, func(a, b apitype.Cluster) int { return cmp.Compare(a.BaseIndex, b.BaseIndex) })
	for _, s := range statuses {
		if first := s.BaseIndex + 1; first > max(s.Horizon, longest.BaseIndex+1, firstPayload) {
			return fmt.Errorf("the log of %s begins at %d, but the horizon is %d, and the log of %s begins at %d",
				s.NodeID, first, s.Horizon, longest.NodeID, longest.BaseIndex+1)
		}
	}
	return nil
}

// statuses returns each live node's view of the cluster.
func (r *run) statuses(ctx context.Context) ([]apitype.Cluster, error) {
	live := r.liveClients()
	all := make([]apitype.Cluster, len(live))
	for i, c := range live {
		if err := c.GetJSON(ctx, "/v1/cluster", nil, &all[i]); err != nil {
			return nil, fmt.Errorf("read the status of %s: %w", c.Node, err)
		}
	}
	return all, nil
}
