package retention

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"penstock/fsm"
	"penstock/internal/limit/fairshare"
	"penstock/internal/spec"
	"penstock/wal"
)

// maxDropped limits the dead letters that one round discards.
const maxDropped = 20_000

// Overfull reports whether an emitter should turn its oldest deliveries into dead letters while its destination fails.
// Either its backlog is over the limit, or overflow: drop_oldest needs more dead letters of its channel to discard.
// It is safe for concurrent use.
func (k *LogKeeper) Overfull(e fsm.EmitterInfo) bool {
	if e.UnresolvedBytes > e.Retention.BacklogLimit(k.MaxBytes) {
		return true
	}
	losers := k.losers.Load()
	return losers != nil && e.Dead+e.Poison < e.Pending/7 &&
		slices.ContainsFunc(*losers, func(h fsm.Holding) bool { return h.ChannelIndex == e.ChannelIndex })
}

// WaivesBacklogLimit reports whether a channel accepts events whatever its backlog. This applies to the default
// retention of a channel that cannot give up deliveries. The limit counts uncompressed bytes, so it would stop the
// channel's other emitters while most of the log is free.
func WaivesBacklogLimit(c *spec.Channel, s wal.Stats) bool {
	byDefault := c.Retention.MaxUnresolved == 0 && c.Retention.OnUnresolved == ""
	return byDefault && !c.GivesUpBacklog() && uint64(s.RetainedBytes) < capacity(s)/4*3
}

// dropOldest discards the oldest dead letters of one channel that is about to reach a quota, the largest channel first.
func (k *LogKeeper) dropOldest(ctx context.Context, stats wal.Stats) error {
	if k.Drop == nil {
		return nil
	}

	each, all := k.Machine.Holdings()
	losers := k.overQuota(each, all, stats)
	k.losers.Store(&losers)

	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	err := k.dropFirst(ctx, "the log is full", losers)

	tooMany := nearQuota(each, func(h fsm.Holding) fairshare.Use { return LetterUse(h.Rows, all.Rows, k.MaxOpen) })
	return errors.Join(err, k.dropFirst(ctx, "dead_letter.max_open reached", tooMany))
}

// dropFirst discards the oldest dead letters of the first channel that has any to give.
func (k *LogKeeper) dropFirst(ctx context.Context, cause string, losers []fsm.Holding) error {
	for _, h := range losers {
		letters := k.Machine.OldestLetters(h.ChannelIndex, maxDropped)
		if len(letters) == 0 {
			continue
		}
		if err := k.Drop(ctx, cause, letters); err != nil {
			return fmt.Errorf("discard the oldest dead letters of %s: %w", h.Channel, err)
		}
		break
	}
	return nil
}

// overQuota returns the channels that must give up some of the log.
func (k *LogKeeper) overQuota(each []fsm.Holding, all fsm.Holding, s wal.Stats) []fsm.Holding {
	pinned := k.Log.SizeFrom(k.Machine.Floor())
	if pinned < (int64(capacity(s))-reserve(s))/3*2 || k.target(s, true) > 0 { // carrying frees the space and loses nothing
		return nil
	}

	if losers := nearQuota(each, func(h fsm.Holding) fairshare.Use { return rangeUse(h, all) }); len(losers) > 0 {
		return losers
	}
	return nearQuota(each, func(h fsm.Holding) fairshare.Use {
		u := logUse(h, all, pinned, s)
		if s.LowWater { // there is no space for a pass, so the backlog must shrink until carrying is worthwhile
			u.Reserve = u.Limit / 2
		}
		return u
	})
}

// nearQuota returns the channels that could not grow by a twelfth, the largest first. Dropping begins that early so that
// their events need not be rejected.
func nearQuota(each []fsm.Holding, use func(fsm.Holding) fairshare.Use) []fsm.Holding {
	near := slices.DeleteFunc(slices.Clone(each), func(h fsm.Holding) bool {
		u := use(h)
		return u.Own == 0 || u.Fits(u.Own/12)
	})
	slices.SortStableFunc(near, func(a, b fsm.Holding) int { return cmp.Compare(use(b).Own, use(a).Own) })
	return near
}
