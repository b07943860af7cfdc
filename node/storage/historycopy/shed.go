package historycopy

import (
	"context"
	"fmt"
	"time"

	"penstock/cluster/peer"
)

// A node whose space is short deletes its copies, but only if another member has the same entries. Otherwise the cluster has
// to give that history up openly, by raising the horizon.
//
// Equal disks fill at the same moment, so the members' reports are too old to decide this: two nodes would each rely on the
// other, and both delete. Instead a node first stops counting the entries as its own, and then asks the others. Of two nodes
// that do so at once, at least one hears that the other is about to delete them.

const extentMethod peer.Method[struct{}, extent] = "history.extent"

// maxUninformed is how long after its start a node waits to hear from the others, before it concludes that they are down.
const maxUninformed = 15 * time.Second

// extent is the range of entries that a node has, and is not about to delete.
type extent struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

func (c *Copier) extent(context.Context, struct{}) (extent, error) {
	// Read this before the log, because Shed resets it only after the base has risen.
	shedding := c.shedding.Load()

	log := c.deps.Log.Stats()
	return extent{First: max(log.First, shedding), Last: log.Last}, nil
}

// Shed deletes the copies below index unless that would shorten the cluster's history. It returns false if the caller has
// to find the space elsewhere. It also returns true if the obstacle ends by itself: a backup holds the copies, or the node
// has only just started. Calls must not overlap.
func (c *Copier) Shed(ctx context.Context, index uint64) (handled bool, err error) {
	// Nobody reads below the horizon, so those copies can go without a question.
	horizon := c.deps.State.Horizon()
	if dropped, _ := c.drop(horizon); dropped {
		return true, c.reclaim()
	}

	// A node that has just started trusts nobody yet, so it would mistake its copies for the last ones.
	if !c.deps.Informed() && time.Since(c.started) < maxUninformed {
		return true, nil
	}

	c.shedding.Store(index)
	defer c.shedding.Store(0)

	first := max(c.deps.Log.Stats().First, horizon)
	if first < index && !c.anotherMemberHas(ctx, extent{First: first, Last: index - 1}) {
		return false, nil
	}

	dropped, held := c.drop(index)
	if !dropped {
		return held, nil
	}

	c.deps.Logger.Info("log space is low; deleted copied history that another member has", "below", c.deps.Log.Stats().First)
	return true, c.reclaim()
}

func (c *Copier) drop(index uint64) (dropped, held bool) {
	held = c.deps.Cluster.ReleaseCopies(index, func(below uint64) { dropped = c.deps.Log.DropPrepended(below) })
	return dropped, held
}

func (c *Copier) reclaim() error {
	if err := c.deps.Log.Reclaim(); err != nil {
		return fmt.Errorf("delete copied history: %w", err)
	}
	return nil
}

// anotherMemberHas asks all members at once, so that a slow one doesn't hide one that has the entries. That includes those
// that seem unreachable, because all do while there is no leader to pass their reports on.
func (c *Copier) anotherMemberHas(ctx context.Context, wanted extent) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	peers := c.trustedPeers()
	has := make(chan bool, len(peers))
	for _, m := range peers {
		go func() {
			theirs, err := extentMethod.Call(ctx, c.deps.Cluster, m.ID, struct{}{})
			has <- err == nil && theirs.First <= wanted.First && theirs.Last >= wanted.Last
		}()
	}

	// Wait for every call, which the cancellation ends at once, so that no goroutine outlives this one.
	found := false
	for range peers {
		if <-has {
			found = true
			cancel()
		}
	}
	return found
}
