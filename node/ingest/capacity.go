package ingest

import (
	"penstock/fsm"
	"penstock/node/storage/retention"
)

// checkCapacity refuses events when the disk or the log is nearly full, to leave room for outcomes and Raft's entries.
// It also refuses them while an emitter's backlog exceeds retention.max_unresolved (P8). It uses the applied state, so
// requests in flight can overshoot that limit.
func (s *Service) checkCapacity(ch fsm.ChannelInfo) error {
	const hope = "deliveries continue and will free space"
	stats := s.deps.Log.Stats()
	switch {
	case stats.LowWater:
		return refuse(StorageFull, "the log's file system is below its low-water mark; %s", hope)
	case stats.MaxBytes > 0 && stats.RetainedBytes >= stats.MaxBytes:
		return refuse(StorageFull, "the log has reached wal.max_bytes (%d bytes); %s", stats.MaxBytes, hope)
	case retention.WaivesBacklogLimit(&ch.Spec, stats):
		return nil
	}
	most := ch.Spec.Retention.BacklogLimit(stats.MaxBytes)
	if ch.Spec.GivesUpBacklog() {
		most += most / 8 // lets the owner dead-letter the excess first if the destination is failing
	}
	for _, e := range ch.Spec.Emitters {
		info, ok := s.deps.Machine.EmitterNamed(ch.Index, e.Name)
		if ok && info.UnresolvedBytes > most {
			return refuse(BacklogFull, "emitter %s has more than retention.max_unresolved (%d bytes) undelivered", e.Name, most)
		}
	}
	return nil
}

// dedupFull names the dedup limit that a request has hit.
func dedupFull(ch fsm.ChannelInfo) error {
	const policy = "the channel has dedup.on_full: refuse"
	if most := ch.Spec.Dedup.MaxKeys; most > 0 && ch.DedupKeys >= uint64(most)/10*9 {
		return refuse(DedupFull, "%s, and its dedup window has reached dedup.max_keys", policy)
	}
	return refuse(DedupFull, "%s, and its dedup window has used up its share of the cluster's bound (penstock cluster dedup-bound)", policy)
}
