package retention

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"time"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/storage/logread"
	"penstock/wal"
)

// A yield takes the oldest log, whichever channel has filled it. So a node first preserves the history of the channels that are
// within their fair share, by copying it to the end of the log (docs/internals/design/retention.md#fair-history).

const (
	// The channels share 1/sharedPart of the space that pending events leave, and copies may take 1/copiedPart of it. A yield
	// frees 3/8 of the log, so copies add at most half to the bytes written.
	sharedPart, copiedPart = 4, 8

	// preserveParts limits the requests in one command, because a reader decodes them all to get at one.
	preserveParts = 1024
	// partOverhead is at least what a command adds to the body of each part.
	partOverhead = 32

	// A follower leaves the copying to the leader for this long, so that equal disks don't make a copy each.
	followerWait, followerWaitHurried = 3 * roundInterval, 3 * tightInterval
)

// fairShare returns the bytes of history that each channel keeps. Channels with less keep everything, and leave the rest to others.
func fairShare(sizes []fsm.HistorySize, shared, mayCopy int64) int64 {
	exceeds := func(share int64) bool {
		var kept, copied int64
		for _, size := range sizes {
			kept += min(size.Kept, share)
			copied += max(min(size.Kept, share)-size.Staying, 0)
		}
		return kept > shared || copied > mayCopy
	}

	const unit = 1 << 6 // keeps the search within an int on 32-bit systems
	return unit * int64(sort.Search(int(shared/unit), func(n int) bool { return exceeds(unit * int64(n+1)) }))
}

// preservedSince returns the stamp up to which events are too old to preserve, whatever retention.keep says. Their copy would
// soon be due for erasure, and take all earlier log with it.
func (k *LogKeeper) preservedSince() int64 {
	if k.Eraser == nil {
		return 0
	}
	return k.Machine.Calendar().Add(k.Eraser.Now().UnixNano(), -k.Eraser.Deadline.LongestKeep())
}

// shareFor returns the fair share for a yield to index.
func (k *LogKeeper) shareFor(index uint64, since int64, stats wal.Stats) int64 {
	_, all := k.Machine.Holdings()
	space := max(int64(capacity(stats))-min(all.Needed, k.Log.SizeFrom(k.Machine.Floor())), 0)

	// A flood that fills the log is stopped by its quota, but a full disk has no space for more than the smallest histories.
	mayCopy := space / copiedPart
	if stats.LowWater {
		mayCopy = min(mayCopy, k.SegmentBytes)
	}
	return fairShare(k.Machine.HistorySizes(index, since), space/sharedPart, mayCopy)
}

// preserveStep preserves what a yield to index would take, and returns how far the yield may go. That is less than index if
// the copies would need too much space before their originals are deleted. It is 0 if the yield must wait.
func (k *LogKeeper) preserveStep(ctx context.Context, index uint64, stats wal.Stats) (uint64, error) {
	if !k.Machine.Allows(command.KindPreserve) {
		return index, nil
	}

	since := k.preservedSince()
	share := k.shareFor(index, since, stats)
	ranges, bytes := k.Machine.HistoryAtRisk(index, share, since)
	if len(ranges) > 0 && k.waitsForLeader(stats) {
		return 0, nil
	}

	free := int64(capacity(stats))/16*15 - stats.RetainedBytes
	if step := min(max(free/2, k.SegmentBytes), maxBudget); bytes > step {
		// Steps in a row would overfill the log, unless each waits until the one before has freed its segments.
		if free <= 0 && k.retainsSegment(stats) {
			return 0, nil
		}

		from := min(k.Machine.Horizon()+1, index)
		index = from + uint64(sort.Search(int(index-from), func(n int) bool {
			_, bytes := k.Machine.HistoryAtRisk(from+uint64(n), share, since)
			return bytes >= step
		}))
		ranges, _ = k.Machine.HistoryAtRisk(index, share, since)
	}
	return index, k.preserve(ctx, ranges)
}

// preserveAll is preserveStep for a yield that is small enough already.
func (k *LogKeeper) preserveAll(ctx context.Context, index uint64) error {
	if !k.Machine.Allows(command.KindPreserve) {
		return nil
	}

	since := k.preservedSince()
	ranges, _ := k.Machine.HistoryAtRisk(index, k.shareFor(index, since, k.Log.Stats()), since)
	return k.preserve(ctx, ranges)
}

// pressed reports whether the node will soon reject events unless it frees space.
func (k *LogKeeper) pressed(stats wal.Stats) bool {
	return k.hurried(stats) || stats.LowWater || stats.RetainedBytes >= int64(capacity(stats))/16*13
}

// waitsForLeader reports whether this node is a follower that has recently seen another node yield.
func (k *LogKeeper) waitsForLeader(stats wal.Stats) bool {
	if k.Cluster.IsLeader() {
		return false
	}

	// The horizon also follows expiring events, as often as once a second, but only a yield takes it past kept ones.
	horizon := k.Machine.Horizon()
	if hasYielded := horizon != k.seenHorizon && horizon > k.Machine.Kept(); hasYielded || k.seenAt.IsZero() {
		k.seenHorizon, k.seenAt = horizon, time.Now()
	}
	if k.pressed(stats) {
		return time.Since(k.seenAt) < followerWaitHurried
	}
	return time.Since(k.seenAt) < followerWait
}

func (k *LogKeeper) preserve(ctx context.Context, ranges []fsm.HistoryRange) error {
	// A flood goes on while the yield waits for the copies, so more of them are under way at once than in a carry.
	g := &proposals{keeper: k, limit: int(min(k.SegmentBytes, maxBudget/2))}
	var err error
	for i := 0; i < len(ranges) && err == nil; i++ {
		err = k.preserveRange(ctx, g, ranges[i])
	}

	if err = errors.Join(err, g.wait()); err != nil {
		return fmt.Errorf("preserve history: %w", err)
	}
	return nil
}

// preserveRange proposes one range in size-limited commands.
func (k *LogKeeper) preserveRange(ctx context.Context, g *proposals, r fsm.HistoryRange) error {
	c := preservation{group: g, command: command.Preserve{ChannelIndex: r.ChannelIndex, From: r.From}}
	for index := r.From; ; index++ {
		index = k.Machine.EntryFrom(r.ChannelIndex, index)
		if index >= r.To {
			return c.flush(ctx, r.To)
		}

		parts, bytes, err := k.copyEntry(ctx, r.ChannelIndex, index)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.Is(err, logread.ErrNoResponse) && !k.pressed(k.Log.Stats()) {
			return err // the member may be back in time
		}
		if _, exists := k.Machine.ChannelByIndex(r.ChannelIndex); !exists {
			return nil
		}

		// Space can't wait for an entry, and a history has no gaps, so it now begins after this one.
		if err != nil {
			next := index + 1
			if gone, ok := errors.AsType[*logread.GoneError](err); ok {
				next = max(next, gone.First)
			} else {
				c.warn(index, err)
			}
			c.restart(next)
			index = next - 1
			continue
		}

		if c.bytes+bytes > k.carryBytes() || len(c.command.Parts)+len(parts) > preserveParts {
			if err := c.flush(ctx, index); err != nil {
				return err
			}
		}
		c.command.Parts = append(c.command.Parts, parts...)
		c.bytes += bytes
	}
}

// copyEntry returns a channel's accepted events in one entry, and their size before compression.
func (k *LogKeeper) copyEntry(ctx context.Context, channelIndex, index uint64) (parts []command.PreservedPart, bytes int, _ error) {
	e, err := k.History.StepOf(ctx, channelIndex, index)
	if err != nil {
		return nil, 0, err
	}

	var joiner event.Joiner
	var encoded int
	for _, req := range e.Requests {
		if req.Header().ChannelIndex != channelIndex {
			continue
		}

		// A duplicate ends a part, because the events after it keep their positions.
		for i := 0; i < req.Len(); i++ {
			first := i
			for ; i < req.Len() && req.Accepted(i); i++ {
				if err := joiner.Add(req.Request, i); err != nil {
					return nil, 0, err
				}
			}
			if i == first {
				continue
			}

			body := joiner.Encode(channelIndex)
			parts = append(parts, command.PreservedPart{Position: req.Position(first), Stamp: e.Stamp, Body: body})
			bytes += max(joiner.Bytes(), len(body))
			encoded += len(body) + partOverhead
			joiner.Reset()
		}
	}

	if encoded+partOverhead > cluster.MaxCommandBytes {
		return nil, 0, fmt.Errorf("its events take %d bytes, and a command may have %d", encoded, cluster.MaxCommandBytes)
	}
	return parts, bytes, nil
}

// preservation gathers the parts of one Preserve command.
type preservation struct {
	group   *proposals
	command command.Preserve
	bytes   int // of the parts, before compression
	warned  bool
}

// flush proposes the collected parts as the range that ends before the entry to.
func (c *preservation) flush(ctx context.Context, to uint64) error {
	if len(c.command.Parts) == 0 && !c.coversLostEntries(to) {
		return nil
	}

	c.command.To = to
	bytes, metrics := c.bytes, c.group.keeper.metrics
	err := c.group.add(ctx, c.command, bytes, func() {
		if metrics != nil {
			metrics.preservedBytes.Add(float64(bytes))
		}
	})
	c.restart(to)
	return err
}

// coversLostEntries reports whether a range without parts still has entries of the channel, which would otherwise be a gap.
func (c *preservation) coversLostEntries(to uint64) bool {
	return c.group.keeper.Machine.EntryFrom(c.command.ChannelIndex, c.command.From) < to
}

func (c *preservation) restart(from uint64) {
	c.command = command.Preserve{ChannelIndex: c.command.ChannelIndex, From: from}
	c.bytes = 0
}

func (c *preservation) warn(index uint64, err error) {
	if !c.warned {
		c.group.keeper.Logger.Warn("cannot preserve a channel's history", "channel_index", c.command.ChannelIndex, "entry", index, "error", err)
	}
	c.warned = true
}
