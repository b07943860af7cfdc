package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing/synctest"
	"time"

	"penstock/cluster/datadir"
	"penstock/fsm"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
	"penstock/jepsen/client"
)

// In a rollback, nodes start on older copies of their disks, and nobody runs a recovery. The step has a channel of its own
// (rollback_channel.go), whose destinations deduplicate (rollback_destination.go).
const (
	olderDisksName = "older-disks"
	olderDiskName  = "older-disk"
)

var rollbacks = []kind{
	{name: olderDisksName, targets: func(p plan) []string { return only(p.canRollBack(), []string{"all"}) }, do: rollBackAll, epilogue: true},
	{name: olderDiskName, targets: func(p plan) []string { return only(p.canRollBack(), spareVoters(p)) }, do: rollBackOne, epilogue: true},
}

// canRollBack excludes a bucket, whose log is not on the disks, and a cluster that ends without one of its nodes.
func (p plan) canRollBack() bool { return !p.Bucket && !p.hasStep(loseVoterKind) }

// drawRollbacks gives each kind to one in four suitable plans.
func (p *plan) drawRollbacks() {
	d := newDice(p.Seed ^ 1<<45) // its own dice, so that it does not shift the other draws
	for _, k := range rollbacks {
		if targets := k.targets(*p); len(targets) > 0 && d.oneIn(4) {
			p.Steps = append(p.Steps, step{At: p.Time, For: d.upTo(5 * time.Second), Kind: k.name, Target: pick(d, targets...), Seed: d.Uint64()})
		}
	}
}

// healthyAtHighestLevel also requires the feature level, because a copy from a lower one still needs a recovery.
func (r *run) healthyAtHighestLevel(ctx context.Context) error {
	if err := r.healthy(ctx); err != nil {
		return err
	}
	if !r.hasLevel(ctx, fsm.FeatureLevel) {
		return fmt.Errorf("no leader reports feature level %d", fsm.FeatureLevel)
	}
	return nil
}

// rollBackAll takes all disks back to one instant, after the lost future has accepted and delivered events.
func rollBackAll(a *action) {
	c := newRollbackChannel(a)
	if !c.prepare() {
		return
	}
	rewindUpstreams := a.rememberCheckpoints()
	copies := a.copyDisks()

	if !c.resume() || !c.send("lost", c.node) {
		return
	}
	if !a.oneIn(3) && !c.failOver() {
		return
	}
	if !c.awaitDeliveries() {
		return
	}

	var releases []func()
	for i, h := range a.hosts {
		releases = append(releases, h.hold(func() { h.putBack(copies[i]) }))
	}
	a.rolledBack.Store(true)
	a.destinations.forgetMarks()
	c.destination.noteRollback()
	rewindUpstreams()
	a.lasting(releases...)

	if a.until("the cluster heals", a.healthy) && c.finish() {
		a.confirm("%d events", len(c.events))
	}
}

// failOver kills the owner of the sink, and sends more events, so that the lost future has terms or epochs that the copies have never
// seen. The node stays down until its emitters have moved, unless the others have no majority without it.
func (c *rollbackChannel) failOver() bool {
	ledger, _ := c.node().Ledger(c.ctx, c.name) // without a response, any node will do
	owner := c.run.hosts[0]
	for _, h := range c.run.hosts {
		if slices.ContainsFunc(ledger.Emitters, func(row client.LedgerRow) bool { return row.Emitter == c.sink && row.Owner == h.nodeID() }) {
			owner = h
		}
	}

	if len(spareVoters(c.plan)) == 0 {
		owner.killAndStart()
		return c.send("lost", c.node)
	}

	release := owner.hold(func() { owner.kill("killed") })
	defer release()
	return c.send("lost", c.node) && c.awaitDeliveries()
}

// rollBackOne takes one node's disk back while the others keep theirs, so no acknowledged event may be lost.
func rollBackOne(a *action) {
	h := a.hosts[0]
	c := newRollbackChannel(a)
	if !c.prepare() {
		return
	}
	older := a.copyDisks()[0]

	// Its peers reject a node whose disk has missed several of its starts, and otherwise the node must notice by itself.
	for range pick(a.dice, 0, 0, 1, 2) {
		h.killAndStart()
		if !a.until("the cluster heals", a.healthy) {
			return
		}
	}

	// A node that misses the same events could be elected with the vote of the older disk.
	reconnect := func() {}
	if a.oneIn(2) {
		lagging := pick(a.dice, a.others(h)...)
		reconnect = a.cut([]*host{lagging}, a.others(lagging))
	}
	sent := c.resume() && c.send("forgotten", c.through(h))

	defer h.allow(datadir.ExitForeign)()
	release := h.hold(func() { h.putBack(older) })
	time.Sleep(pick(a.dice, 0, a.For))
	reconnect()
	release()

	if !sent {
		return
	}
	if outcome, healed := a.readmit(h); healed && c.finish() {
		a.confirm("%d events, and the node %s", len(c.events), outcome)
	}
}

// readmit waits until a node that has just started is healthy. If its peers reject it, an operator replaces it.
func (a *action) readmit(h *host) (outcome string, healed bool) {
	// A real supervisor doesn't restart a rejected node, and each start would bring its count of starts closer to the peers'.
	release := h.hold(func() {})
	settled := a.until("the node catches up or is rejected", func(ctx context.Context) error {
		if h.running() == nil {
			return nil
		}
		return a.healthy(ctx)
	})
	if !settled || h.running() != nil {
		release()
		return "has caught up", settled
	}

	old := h.nodeID()
	h.locked(func() { h.wipe(); h.id = fmt.Sprint(h.name, "r", a.id) })
	release()
	return "was rejected and replaced", a.join(h) && a.remove(old) && a.until("the cluster heals", a.healthy)
}

// copyDisks takes volume snapshots of the running target nodes, all at one instant. Like a power cut, they may lack unsynced sectors.
func (a *action) copyDisks() (copies []*memfs.FS) {
	seed, keep := a.Uint64(), pick(a.dice, 0, 0.5, 1)

	synctest.Wait() // so that no node makes progress between two copies
	for _, h := range a.hosts {
		h.locked(func() { copies = append(copies, h.disk.CrashClone(seed, keep)) })
	}
	a.logs.write("sim", "the disks are copied")
	return copies
}

// putBack switches the machine off, and gives it an older disk. The delivered files stay as they are, because they stand for a
// destination. The caller holds mu.
func (h *host) putBack(older *memfs.FS) {
	h.cutPower(0, 1)

	older.SetCapacity(diskBytes)
	for _, path := range filesBelow(h.disk, filesDir) {
		content := made(vfs.ReadFile(h.disk, path))
		must(errors.Join(older.MkdirAll(filepath.Dir(path), 0o700), vfs.WriteFileAtomic(older, path, content, 0o600)))
	}

	h.disk = older
	h.run.logs.write(h.name, "its disk is back at the copy")
}
