package retention

import (
	"context"
	"fmt"

	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/wal"
)

// dropMost limits the dead letters that one round discards.
const dropMost = 20_000

// Overfull reports whether an emitter should turn its oldest deliveries into dead letters while its destination fails.
// Either its backlog is over the limit, or they lie in the part of a full log that overflow: drop_oldest is to free.
// It is safe for concurrent use.
func (k *LogKeeper) Overfull(e fsm.EmitterInfo) bool {
	return e.UnresolvedBytes > e.Retention.BacklogLimit(k.MaxBytes) || k.Machine.PendingBelow(e.EmitterRef, k.dropBelow.Load())
}

// WaivesBacklogLimit reports whether a channel accepts events whatever its backlog. This applies to the default
// retention of a channel that cannot give up deliveries. The limit counts uncompressed bytes, so it would stop the
// channel's other emitters while most of the log is free.
func WaivesBacklogLimit(c *spec.Channel, s wal.Stats) bool {
	byDefault := c.Retention.MaxUnresolved == 0 && c.Retention.OnUnresolved == ""
	return byDefault && !c.GivesUpBacklog() && uint64(s.RetainedBytes) < capacity(s)/4*3
}

// dropOldest discards the dead letters that hold the oldest part of a full log.
func (k *LogKeeper) dropOldest(ctx context.Context, stats wal.Stats) error {
	below := k.overflowIndex(stats)
	k.dropBelow.Store(below)
	if below == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, proposeWithin)
	defer cancel()
	if err := k.Drop(ctx, k.Machine.LettersBelow(below, dropMost)); err != nil {
		return fmt.Errorf("discard the oldest dead letters: %w", err)
	}
	return nil
}

// overflowIndex returns the index below which the log must be given up, or 0. Dropping begins at 7/8 of the limit,
// because the space is free only after two snapshots. The index stays nearly the same until then.
func (k *LogKeeper) overflowIndex(s wal.Stats) uint64 {
	segments := max(2, s.Segments/8)
	if k.Drop == nil || s.Segments <= segments || !s.LowWater && s.RetainedBytes < s.MaxBytes/8*7 {
		return 0
	}
	if k.target(s, true) > 0 { // carrying frees the space and loses nothing
		return 0
	}
	return s.First + (s.Last-s.First)*uint64(segments)/uint64(s.Segments)
}
