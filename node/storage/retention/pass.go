package retention

import (
	"context"
	"sort"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/wal"
)

// The log is deleted only from its oldest end. Behind a large backlog, the delivered events of other channels would
// therefore fill it. So the leader carries the whole backlog past them, although that is not worth its cost otherwise.
// This is called a pass. It goes in steps, because each step needs free space until its old segments are deleted.

// stepPause lets the followers delete the old segments of one step before the next.
const stepPause = tightInterval * 3 / 2

// passFrom returns the pinned bytes at which a pass begins: 13/16 of the log, or down to 11/16 if it has few segments.
func passFrom(s wal.Stats) int64 {
	limit := int64(capacity(s))
	return limit - max(limit/16*3, reserve(s)/8*5)
}

// passMayFree reports whether another pass could free anything. The last pass left only the backlog and what has been
// written since it began. It is not enough to check whether the log has grown, because lastSpaceUse rejects a channel that
// has written an eighth of the free space, and then the log stops growing.
func (k *LogKeeper) passMayFree(s wal.Stats, floor uint64) bool {
	limit := int64(capacity(s))
	if k.Log.SizeFrom(k.passDone+1) >= limit/64 {
		return true
	}

	var written int64
	for _, c := range k.Machine.Channels() {
		written += k.Machine.Written(c.Index, floor)
	}
	return written > max(limit-s.RetainedBytes, 0)/16
}

// passStep returns the floor that the next step of a pass aims for, or 0 if none is due.
func (k *LogKeeper) passStep(s wal.Stats) uint64 {
	floor := k.Machine.Floor()
	limit := int64(capacity(s))
	pinned := k.Log.SizeFrom(floor)
	if k.passEnd > 0 && (floor > k.passEnd || pinned < limit-reserve(s)) {
		k.Logger.Info("finished carrying the backlog", "pinned", pinned)
		k.passEnd = 0
		k.passDone = s.Last
	}

	if s.LowWater || time.Since(k.steppedAt) < stepPause || k.Machine.CarriedSpans()+carryEvents > fsm.MaxCarriedSpans {
		return 0
	}
	if k.passEnd == 0 {
		if limit == 0 || pinned < passFrom(s) || !k.passMayFree(s, floor) {
			return 0
		}
		k.passEnd = s.Last
		k.Logger.Warn("a backlog pins most of the log; carrying all of it to free the space behind it", "pinned", pinned, "limit", limit)
	}

	// The steps under way leave half of the space to producers. They may always take two segments, or a full log would
	// stay full.
	space := max((limit/16*15-pinned)/2, 2*k.SegmentBytes) - k.underWay(s, floor)
	if space <= 0 {
		return 0
	}
	space = min(space, maxBudget)
	k.budget = 2 * maxBudget // a step may end a little beyond its aim

	entries := sort.Search(int(k.passEnd-floor), func(n int) bool { return k.span(floor, floor+uint64(n)+1) >= space })
	return floor + uint64(entries) + 1
}

// underWay returns the bytes below the floor that will be deleted without a further step.
func (k *LogKeeper) underWay(s wal.Stats, floor uint64) int64 {
	if !k.retainsSegment(s) { // no snapshot is due, so the rest stays
		floor = min(floor, k.released(s))
	}
	return s.RetainedBytes - k.Log.SizeFrom(max(floor, 1)-1) // the log keeps the entry before it
}

// endStep gives up the log behind a step at once, apart from each channel's fair share of history.
func (k *LogKeeper) endStep(ctx context.Context) error {
	if err := k.preserveAll(ctx, k.pass); err != nil {
		return err
	}

	_, err := k.propose(ctx, command.Yield{Index: k.pass})
	k.pass = 0
	k.steppedAt = time.Now()
	return err
}
