package ingest

import (
	"fmt"
	"slices"
	"strings"

	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/node/storage/retention"
	"penstock/wal"
)

// backlogRule says whether retention.max_unresolved applies to a request.
type backlogRule int

const (
	limitBacklog backlogRule = iota
	ignoreBacklog
)

// SetFullVoters names the other nodes that the majority needs although their disks are full. While there are any, events are
// rejected with StorageFull.
func (s *Service) SetFullVoters(names []string) { s.fullVoters.Store(&names) }

// checkCapacity rejects events when the disk or the log is nearly full, to leave space for outcomes and Raft's entries.
// It also rejects them while an emitter's backlog exceeds retention.max_unresolved (P8), or their channel has reached its
// quota of the log. Only the quota counts requests in flight; they can overshoot the other limits.
func (s *Service) checkCapacity(ch fsm.ChannelInfo, demand retention.Demand, backlog backlogRule) error {
	stats := s.deps.Log.Stats()
	switch {
	case stats.LowWater:
		return &Error{StorageFull, stats.LackOfSpace()}
	case stats.MaxBytes > 0 && stats.RetainedBytes >= stats.MaxBytes:
		return reject(StorageFull, "the log has reached wal.max_bytes (%s); deliveries continue and will free space", humanize.Bytes(uint64(stats.MaxBytes)))
	}

	if full := s.fullVoters.Load(); full != nil && len(*full) > 0 {
		return reject(StorageFull, "too few nodes have disk space for a majority; add disk space on %s", strings.Join(*full, " and "))
	}

	err := s.checkChannelLimits(ch, stats, demand, backlog)
	if err == nil || !retention.LimitedByDisk(stats) {
		return err
	}

	// If a backlog has filled the log, the backpressure is right. Another node would only let it grow until this one exits.
	if _, all := s.deps.Machine.Holdings(); all.Needed >= stats.RetainedBytes/2 {
		return err
	}

	// A channel's limits shrink with this node's free space. If only that stands in the way, report a full disk, so that the
	// producer tries another node. It would otherwise wait here forever, since an idle log never reaches the low-water mark.
	withAmpleDisk := stats
	withAmpleDisk.FreeBytes = stats.MaxBytes + stats.LowWaterBytes
	if s.checkChannelLimits(ch, withAmpleDisk, demand, backlog) == nil {
		return reject(StorageFull, "the log's file system has only %s free, which leaves no space for channel %s; add disk space",
			humanize.Bytes(uint64(stats.FreeBytes)), ch.Name)
	}
	return err
}

// checkChannelLimits checks the channel's backlog and its quota of a log with the given sizes.
func (s *Service) checkChannelLimits(ch fsm.ChannelInfo, stats wal.Stats, demand retention.Demand, backlog backlogRule) error {
	if backlog == limitBacklog {
		if err := s.checkBacklog(ch, stats); err != nil {
			return err
		}
	}

	if err := retention.CheckQuota(s.deps.Machine, stats, ch, demand); err != nil {
		return &Error{QuotaFull, err}
	}
	return nil
}

func (s *Service) checkBacklog(ch fsm.ChannelInfo, stats wal.Stats) error {
	if retention.WaivesBacklogLimit(&ch.Spec, stats) {
		return nil
	}

	limit := ch.Spec.Retention.BacklogLimit(stats.MaxBytes)
	for _, e := range ch.Spec.Emitters {
		info, ok := s.deps.Machine.EmitterNamed(ch.Index, e.Name)
		if ok && info.UnresolvedBytes > limit {
			return reject(BacklogFull, "emitter %s has more than retention.max_unresolved (%s) undelivered", e.Name, humanize.Bytes(limit))
		}
	}
	return nil
}

// checkPoison rejects poison while the channel has reached its quota of dead_letter.max_open. It counts whole batches, as the
// emitters do, so it rejects no later than they are blocked.
func (s *Service) checkPoison(ch fsm.ChannelInfo, poison []bool) error {
	var events, letters int
	for _, isPoison := range poison {
		if isPoison {
			events++
		}
	}
	if events == 0 || len(ch.Spec.Emitters) == 0 {
		return nil
	}

	for i := range ch.Spec.Emitters {
		letters += max(events, ch.Spec.Emitters[i].Batch.Events)
	}

	own, all := s.deps.Machine.FailureCountsOf(ch.Index)
	if retention.LetterUse(own, all, s.deps.MaxOpen).Fits(min(int64(letters), s.deps.MaxOpen/16)) {
		return nil
	}
	err := fmt.Errorf("the request has %d invalid events, but channel %s has reached its quota of the open dead letters, %d of %d; "+
		"send valid events, replay or discard its dead letters, or raise dead_letter.max_open", events, ch.Name, own.Letters, s.deps.MaxOpen)
	return &Error{QuotaFull, &PoisonError{err, slices.Index(poison, true)}}
}

// dedupFull names the dedup limit that a request has hit.
func dedupFull(ch fsm.ChannelInfo) error {
	const policy = "the channel has dedup.on_full: reject"
	if limit := ch.Spec.Dedup.MaxKeys; limit > 0 && ch.DedupKeys >= uint64(limit)/10*9 {
		return reject(DedupFull, "%s, and its dedup window has reached dedup.max_keys", policy)
	}
	return reject(DedupFull, "%s, and its dedup window has used up its quota of the cluster's bound (penstock cluster dedup-bound)", policy)
}
