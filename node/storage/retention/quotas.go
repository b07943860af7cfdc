package retention

import (
	"fmt"
	"slices"

	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/limit/fairshare"
	"penstock/internal/spec"
	"penstock/wal"
)

// reserveSegments is the space that a pass needs, however small the log is. Space is freed only in whole segments, two
// snapshots later, and other channels write meanwhile.
const reserveSegments = 32

// reserve returns the part of the log that a lone backlog leaves free: a quarter, or up to half if it has few segments.
func reserve(s wal.Stats) int64 {
	limit := int64(capacity(s))
	return max(limit/4, min(reserveSegments*s.SegmentBytes, limit/2))
}

// logUse is a channel's use of the log by the events that it still needs.
//
// The state knows only uncompressed sizes, without the log's padding. The size on disk corrects them: the events cannot
// take more, and whatever else is there takes space as well, except for a sixteenth that is about to be freed.
func logUse(own, all fsm.Holding, onDisk int64, s wal.Stats) fairshare.Use {
	limit := int64(capacity(s))
	used := max(min(all.Needed, onDisk), onDisk-limit/16)
	return fairshare.Use{Limit: limit, Reserve: reserve(s), Used: used, Own: min(own.Needed, onDisk)}
}

// pinnedUse stops a channel whose needed events are far larger than its mean, so that logUse misses them. It applies only
// from where a pass begins, because a pass reveals their true size. Pinned lacks the log's padding, which may double it.
func pinnedUse(own, all fsm.Holding, s wal.Stats) fairshare.Use {
	limit := int64(capacity(s))
	return fairshare.Use{
		Limit:   limit,
		Reserve: limit - passFrom(s),
		Used:    min(2*all.Pinned, s.RetainedBytes),
		Own:     min(own.Pinned, s.RetainedBytes),
	}
}

// lastSpaceUse is a channel's use of the log by all its requests. It matters while they arrive faster than the log is freed.
func lastSpaceUse(written, othersInFlight int64, s wal.Stats) fairshare.Use {
	limit := int64(capacity(s))
	return fairshare.Use{Limit: limit, Reserve: limit / 16, Used: s.RetainedBytes + othersInFlight, Own: written}
}

func rangeUse(own, all fsm.Holding) fairshare.Use {
	return fairshare.Use{Limit: fsm.MaxCarriedSpans, Used: all.Ranges, Own: own.Ranges}
}

// LetterUse is a channel's use of dead_letter.max_open.
func LetterUse(own, all fsm.FailureCounts, maxOpen int64) fairshare.Use {
	return fairshare.Use{Limit: maxOpen, Used: all.Letters, Own: own.Letters}
}

// RetryUse is a channel's use of the rows for failed attempts. They have a limit of their own, half of dead_letter.max_open,
// because they could otherwise keep their own batches from becoming dead letters.
func RetryUse(own, all fsm.FailureCounts, maxOpen int64) fairshare.Use {
	return fairshare.Use{Limit: maxOpen / 2, Used: all.Retries, Own: own.Retries}
}

// Demand is a request, and what this node has proposed without a result so far. All are bytes as the log stores them.
type Demand struct {
	Bytes, OwnInFlight, OthersInFlight int64
	// Replaces means that the request has copies that take the place of events which the channel still needs. It may be the
	// only way to get rid of those, so their amount doesn't count against it.
	Replaces bool
}

// inFlightWeight multiplies a channel's own bytes in flight. Two other nodes may have admitted as many, and other channels
// see them twice between the write and the result.
const inFlightWeight = 4

// CheckQuota returns an error for the producer if a channel may not add a request to the log. It is cheap unless the
// log or the carried ranges are short.
func CheckQuota(m *fsm.Machine, s wal.Stats, ch fsm.ChannelInfo, d Demand) error {
	s = withoutCopies(s)
	limit := int64(capacity(s))
	bytes := min(d.Bytes, limit/8) + inFlightWeight*d.OwnInFlight // a small log must still take a large request
	logShort := s.RetainedBytes+d.OthersInFlight+bytes > limit-reserve(s)
	if !logShort && m.CarriedSpans() < fsm.MaxCarriedSpans/2 {
		return nil
	}

	if !d.Replaces {
		if err := checkHoldings(m, s, ch, logShort); err != nil {
			return err
		}
	}

	if logShort && !lastSpaceUse(m.Written(ch.Index, s.First), d.OthersInFlight, s).Fits(bytes) {
		return fmt.Errorf("channel %s has reached its quota of the log, because it writes faster than the log is freed; retry later, or raise wal.max_bytes", ch.Name)
	}
	return nil
}

// checkHoldings returns an error if the events that a channel still needs have used up one of its quotas.
func checkHoldings(m *fsm.Machine, s wal.Stats, ch fsm.ChannelInfo, logShort bool) error {
	const remedy = "get its emitters to deliver, and replay or discard its dead letters"

	each, all := m.Holdings()
	var own fsm.Holding
	if i := slices.IndexFunc(each, func(h fsm.Holding) bool { return h.ChannelIndex == ch.Index }); i >= 0 {
		own = each[i]
	}

	switch needed := logUse(own, all, s.RetainedBytes, s); {
	case !rangeUse(own, all).Fits(0):
		return fmt.Errorf("channel %s has reached its quota of the carried ranges, %d of %d; %s", ch.Name, own.Ranges, fsm.MaxCarriedSpans, remedy)
	case !logShort:
	case !needed.Fits(0):
		return fmt.Errorf("channel %s has reached its quota of the log: its undelivered events take about %s, and the whole log has %s; %s, or raise wal.max_bytes",
			ch.Name, humanize.Bytes(uint64(needed.Own)), humanize.Bytes(capacity(s)), remedy)
	case !pinnedUse(own, all, s).Fits(0):
		return fmt.Errorf("channel %s has reached its quota of the log, because its oldest undelivered event keeps it from being freed; %s, or raise wal.max_bytes", ch.Name, remedy)
	}
	return nil
}

// WaivesBacklogLimit reports whether a channel accepts events whatever its backlog, which it does if it leaves
// retention.max_unresolved unset and the log is less than three quarters full. The default limit counts uncompressed
// bytes, so it would otherwise stop the channel's other emitters while most of the log is free.
func WaivesBacklogLimit(c *spec.Channel, s wal.Stats) bool {
	s = withoutCopies(s)
	return c.Retention.MaxUnresolved == 0 && uint64(s.RetainedBytes) < capacity(s)/4*3
}
