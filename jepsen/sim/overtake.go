package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
)

// overtakeFault runs first, because a single pending event of a client would keep the leader from deleting its log.
var overtakeFault = kind{name: overtakeKind, targets: overtakable, do: overtake, first: true}

const (
	overtakeKind = "overtake"

	// bulkChannel has no emitters and keeps nothing, so the log of its events can be deleted at once.
	bulkChannel = "bulk"
	// largeEventBytes is over half a segment, so the first of two such events in a row is the last entry of its segment.
	// Three of them are still less than cluster.snapshot_bytes.
	largeEventBytes = 600 << 10
	// scantMemory leaves the log a cache of 2 MiB. With the usual 64 MiB, a leader never reads its disk for a follower.
	scantMemory = 112 << 20
)

func overtakable(p plan) []string {
	return only(p.Nodes > 2 && !p.Keep && !p.Tight, []string{"leader"})
}

// drawOvertaking gives two in three suitable plans such a step.
func (p *plan) drawOvertaking(d dice) {
	if targets := overtakable(*p); len(targets) > 0 && !d.oneIn(3) {
		p.Steps = slices.Insert(p.Steps, 0, step{Kind: overtakeKind, Target: pick(d, targets...), Seed: d.Uint64()})
	}
}

func (p plan) overtakes() bool {
	return slices.ContainsFunc(p.Steps, func(s step) bool { return s.Kind == overtakeKind })
}

// overtake lets the leader delete a large entry just as it is about to send that entry to a follower.
//
// Computing takes no virtual time, so a deletion can only meet a request that is waiting for something. The follower
// therefore gives up its vote, which makes the leader pause between reading the head of a large entry and reading the rest.
func overtake(a *action) {
	leader := a.hosts[0]
	follower := pick(a.dice, a.others(leader)...)
	if !a.demote(follower) {
		return
	}

	// The log is deleted up to the older of two snapshots, so this one protects all that the follower is going to miss.
	a.takeSnapshot(leader)
	release := follower.hold(func() { follower.kill("killed") })
	target := a.writeBacklog(leader)
	a.writeBulk(leader, 1) // without a recent commit, the leader's pauses get shorter
	release()

	// The pause lasts for tens of milliseconds after the previous entry was sent. A new entry makes Raft prepare its next
	// request at once.
	a.awaitEntry(follower, target-1)
	go a.writeBulk(leader, 1)
	time.Sleep(3 * time.Millisecond)
	a.takeSnapshot(leader)

	base, last := a.statusOf(leader).BaseIndex, a.statusOf(follower).LastIndex
	if last < base {
		a.confirm("%s has the log up to %d, and the leader has deleted it up to %d", follower.name, last, base)
	}

	// Let the request arrive before the follower gets its vote back.
	time.Sleep(time.Second)

	// Compare the states now, because a later snapshot could cover up a difference.
	_ = a.join(follower) && a.until("the cluster heals", a.healthy) && a.until("the states are compared", func(ctx context.Context) error {
		return a.observer.SameState(ctx, a.clients)
	})
}

// writeBacklog returns the index of a large entry that follows another one. The leader has it only on its disk, and the
// next snapshot deletes the log up to exactly there.
func (a *action) writeBacklog(leader *host) (target uint64) {
	write := func(events, size int) {
		for range events {
			a.writeBulk(leader, size)
		}
	}

	// Raft prepares a request for the missing follower at once, so the first entry must not be one that matters.
	write(2, 1)
	write(2, largeEventBytes)
	target = a.statusOf(leader).LastIndex

	write(1, largeEventBytes)
	a.takeSnapshot(leader)

	// Push the target out of the cache, and out of the entries that Raft always keeps.
	write(2, largeEventBytes)
	write(leader.config().Cluster.TrailingEntries, 1)

	// The continuous backup holds the log until it has uploaded it.
	time.Sleep(leader.config().Backup.LogEvery.Duration() + time.Second)
	return target
}

func (a *action) writeBulk(h *host, size int) { a.writeRandom(h, bulkChannel, size) }

// writeRandom sends one event that cannot be compressed. A failure only makes the step miss its aim.
func (a *action) writeRandom(h *host, channel string, size int) {
	data := make([]byte, size)
	rand.Read(data)

	header := http.Header{
		"Content-Type":   {"application/octet-stream"},
		"Ce-Specversion": {"1.0"},
		"Ce-Id":          {fmt.Sprint(a.clock.Now())},
		"Ce-Source":      {"/" + channel},
		"Ce-Type":        {types[0]},
	}
	a.clientOf(h).DoWith(a.ctx, http.MethodPost, "/v1/channels/"+channel+"/events", nil, header, data)
}

// awaitEntry returns within milliseconds after the node has stored the entry, or else after five seconds.
func (a *action) awaitEntry(h *host, index uint64) {
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(3 * time.Millisecond) {
		if a.statusOf(h).LastIndex >= index {
			return
		}
	}
}

// statusOf returns the zero value if the node does not respond.
func (a *action) statusOf(h *host) (status apitype.Cluster) {
	_ = a.clientOf(h).GetJSON(a.ctx, "/v1/cluster", nil, &status)
	return status
}
