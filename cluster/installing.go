package cluster

import (
	"context"
	"fmt"

	"penstock/internal/loop"
)

// An installation lasts until the state needs nothing from before the log (snapshot.Store.CatchingUp). That normally happens
// by itself, at the latest when this node has applied as much as the sender had, so it needs no new commands.
//
// The exception is a cluster that has lost committed entries, as after a recovery from a damaged log. Its state can need
// entries that even the leader has deleted. A new node would wait for them forever, and could never take a snapshot or run emitters.

// endHopelessInstalls ends each installation that waits for entries which the leader lacks too.
func (c *Cluster) endHopelessInstalls(ctx context.Context) {
	failures := loop.Failures{Log: c.logger, Action: "end the installation of a snapshot"}
	for range loop.Ticks(ctx, reportInterval) {
		failures.Note(ctx, c.endHopelessInstall(ctx))
	}
}

func (c *Cluster) endHopelessInstall(ctx context.Context) error {
	marker := c.replica.Snapshots.Pending()
	if marker == nil || !c.replica.Floor.NeedsEntriesBeforeLog() {
		return nil
	}

	// After a linearizable read, the state is at least as new as the one for which the sender chose the label. The read fails
	// as long as this node is far behind or has no leader, which is no trouble of its own.
	_, err := c.ReadIndex(ctx)
	caughtUp := err == nil
	if !caughtUp || !c.replica.Floor.NeedsEntriesBeforeLog() {
		return nil
	}

	ended, err := c.replica.Snapshots.GiveUpPayloads(marker)
	if err != nil {
		return fmt.Errorf("give up the entries before the log: %w", err)
	}
	if ended {
		base, _ := c.replica.Log.Base()
		c.logger.Error("the state needs entries that the leader could not send; continuing without them", "floor", c.replica.State.Floor(), "base", base)
	}
	return nil
}
