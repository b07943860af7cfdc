package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/plugin"
)

// maxVerifyPartitions limits the number of partitions per call to verify, which bounds its time and memory.
const maxVerifyPartitions = 16

// adopt makes l the current layout, and queues the partitions that are not being fetched yet for verification.
func (s *source) adopt(l *layout) error {
	for _, topic := range slices.Sorted(maps.Keys(l.uris)) {
		if err := s.adoptTopic(topic, l); err != nil {
			return err
		}
	}

	s.layout, s.unverified = l, nil
	for _, p := range slices.SortedFunc(maps.Keys(l.partitions), comparePartitions) {
		// A new partition begins at offset 0, so a later start offset is a gap.
		if s.cursors[p] == nil {
			s.cursors[p] = &cursor{partition: p}
			if p.number < s.checkpoint.Initial[p.topic] {
				s.cursors[p].next = l.partitions[p].start
			}
		}
		if c := s.cursors[p]; !c.assigned {
			s.unverified = append(s.unverified, c)
		}
	}
	return nil
}

// adoptTopic sets up the cursors of a topic that is new to the source. If the topic has been recreated, it reports a gap
// unless the operator has allowed a skip.
func (s *source) adoptTopic(topic string, l *layout) error {
	before, known := s.checkpoint.URIs[topic]
	switch {
	case before == l.uris[topic]:
		return nil
	case known && !s.skipGap:
		return plugin.Gap(fmt.Errorf("topic %s was created again or is in another cluster, so the unread records of the old one "+
			"may be missing: the offsets belong to %s, not to %s; a skip reads the new topic from its start", topic, before, l.uris[topic]))
	case known:
		slog.Warn("reading another topic of the same name from its start", "topic", topic)
		for p, c := range s.cursors {
			if p.topic == topic {
				s.startOver(c, l.partitions[p].start)
			}
		}
	}

	latest := s.cfg.Start == "latest"
	for p := range s.cursors {
		latest = latest && p.topic != topic
	}

	for p, err := range l.unavailable {
		if p.topic != topic {
			continue
		}
		if latest {
			// We can't start at the end of a partition whose end is unknown.
			return err
		}
		s.checkpoint.Initial[topic] = max(s.checkpoint.Initial[topic], p.number+1)
	}

	for p, b := range l.partitions {
		if p.topic != topic || s.cursors[p] != nil {
			continue
		}
		s.cursors[p] = &cursor{partition: p, next: b.start}
		if latest {
			s.cursors[p].next = b.end
		}

		// Commit the offset even if verification is postponed. Otherwise the partition would look new after a restart.
		s.moved[s.cursors[p]] = true
	}

	s.checkpoint.URIs[topic] = l.uris[topic]
	return nil
}

func (s *source) startOver(c *cursor, start int64) {
	c.history++
	c.next = start
	c.last = nil
	s.moved[c] = true
}

// verify assigns some of the queued partitions, if their offsets still belong to Kafka's history. Their offsets go into
// the next batch, because "latest" would otherwise mean a later place after a restart.
func (s *source) verify(ctx context.Context) error {
	cursors := s.unverified[:min(len(s.unverified), maxVerifyPartitions)]
	s.unverified = s.unverified[len(cursors):]

	// Fetch the record before each cursor, to compare it with the one that the source last read.
	batches := make([]*kmsg.FetchResponseTopicPartition, len(cursors))
	errs := make([]error, len(cursors))
	var running sync.WaitGroup
	for i, c := range cursors {
		if b := s.layout.partitions[c.partition]; b.start < c.next && c.next <= b.end {
			running.Go(func() { batches[i], errs[i] = s.fetchBatch(ctx, c.partition, c.next-1) })
		}
	}
	running.Wait()

	added := map[string]map[int32]kgo.Offset{}
	for i, c := range cursors {
		err := errs[i]
		if err == nil {
			err = s.checkGap(ctx, c, batches[i])
		}
		if kerr.IsRetriable(err) || kgo.IsRetryableBrokerErr(err) {
			// The partition has lost its leader. A later layout will queue it again.
			continue
		}
		if err != nil {
			return err
		}

		if added[c.topic] == nil {
			added[c.topic] = map[int32]kgo.Offset{}
		}
		added[c.topic][c.number] = kgo.NewOffset().At(c.next)

		// With the epoch, the client also notices a truncation that happens before its first fetch.
		if c.last != nil {
			added[c.topic][c.number] = kgo.NewOffset().At(c.next).WithEpoch(c.last.epoch)
		}

		c.assigned = true
		s.moved[c] = true
	}

	s.client.AddConsumePartitions(added)
	return nil
}

// checkGap checks for a gap at the cursor. It skips the gap if that is allowed, and returns an error otherwise. batch
// contains the offset before the cursor, or is nil.
func (s *source) checkGap(ctx context.Context, c *cursor, batch *kmsg.FetchResponseTopicPartition) error {
	b := s.layout.partitions[c.partition]
	evidence, err := s.findDivergence(ctx, c, batch)
	if err != nil {
		return err
	}

	switch {
	case evidence != "" && !s.skipGap:
		return plugin.Gap(fmt.Errorf("partition %v has another history, as after a restore or an unclean election: %s; records that "+
			"Kafka has written below offset %d since then would be missing; a skip reads the partition again from its start", c.partition, evidence, c.next))
	case evidence != "":
		slog.Warn("reading a partition with another history from its start", "partition", c.String(), "sign", evidence)
		s.startOver(c, b.start)
	case c.next >= b.start:
	case s.skipGap || s.cfg.OnGap == "skip":
		slog.Warn("skipping records that Kafka has deleted", "partition", c.String(), "from", c.next, "to", b.start-1)
		c.next, c.last = b.start, nil
	default:
		return plugin.Gap(s.describeDeleted())
	}
	return nil
}

// describeDeleted names the unread offsets that Kafka has deleted in all partitions, because one skip passes them all. The
// count comes first, since the node truncates a long message.
func (s *source) describeDeleted() error {
	var ranges []string
	for _, p := range slices.SortedFunc(maps.Keys(s.layout.partitions), comparePartitions) {
		if next, start := s.cursors[p].next, s.layout.partitions[p].start; next < start {
			ranges = append(ranges, fmt.Sprintf("%d to %d of %v", next, start-1, p))
		}
	}

	return fmt.Errorf("in %d of %d partitions, Kafka has deleted the unread offsets %s",
		len(ranges), len(s.layout.partitions), strings.Join(ranges, ", "))
}

// findDivergence describes the evidence that the partition was rewritten since the cursor was committed, or returns "" if
// there is none. A cursor without a last record adopts the one in batch.
func (s *source) findDivergence(ctx context.Context, c *cursor, batch *kmsg.FetchResponseTopicPartition) (evidence string, err error) {
	if end := s.layout.partitions[c.partition].end; c.next > end {
		return fmt.Sprintf("it ends at offset %d, but the source has read up to %d", end, c.next), nil
	}

	switch found := s.identityAt(batch, c.next-1); {
	case found != nil && c.last != nil && !c.last.matches(*found):
		return fmt.Sprintf("offset %d is another record now", c.next-1), nil
	case found != nil:
		c.last = found
		return "", nil
	case c.last == nil || c.last.epoch < 0:
		return "", nil
	}

	// The record is gone, but Kafka knows where each leader's records end, as far as that is behind the partition's start.
	var req kadm.OffsetForLeaderEpochRequest
	req.Add(c.topic, c.number, c.last.epoch)
	all, err := kadm.NewClient(s.client).OffsetForLeaderEpoch(ctx, req)
	response := all[c.topic][c.number]
	if err = cmp.Or(err, response.Err); err != nil {
		return "", fmt.Errorf("look up the leader epochs of partition %v: %w", c.partition, err)
	}

	if response.EndOffset < c.next {
		return fmt.Sprintf("leader epoch %d no longer reaches offset %d", c.last.epoch, c.next-1), nil
	}
	return "", nil
}

// identityAt returns the identity of the record at offset, or nil if the batch has no such record or cannot be read.
func (s *source) identityAt(batch *kmsg.FetchResponseTopicPartition, offset int64) *identity {
	if batch == nil {
		return nil
	}
	bounded, _ := s.client.OptValue(kgo.WithDecompressor).(kgo.Decompressor)
	read, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: offset}, batch, bounded, nil)
	if len(read.Records) == 0 || read.Records[0].Offset != offset {
		return nil
	}
	return identityOf(read.Records[0])
}

// fetchBatch returns the first record batch from the offset on, as Kafka stores it.
func (s *source) fetchBatch(ctx context.Context, p partition, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	wanted := kmsg.NewFetchRequestTopicPartition()
	wanted.Partition = p.number
	wanted.FetchOffset = offset
	wanted.PartitionMaxBytes = 1 // Kafka exceeds this for one batch

	req := kmsg.NewPtrFetchRequest()
	req.Topics = []kmsg.FetchRequestTopic{{Topic: p.topic, TopicID: s.layout.ids[p.topic], Partitions: []kmsg.FetchRequestTopicPartition{wanted}}}

	resp, err := req.RequestWith(ctx, s.client.Broker(int(s.layout.partitions[p].leader)))
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err == nil && (len(resp.Topics) == 0 || len(resp.Topics[0].Partitions) == 0) {
		err = kerr.ThrottlingQuotaExceeded // such a response is empty
	}
	if err == nil {
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	if err != nil {
		return nil, fmt.Errorf("fetch offset %d of partition %v: %w", offset, p, err)
	}
	return &resp.Topics[0].Partitions[0], nil
}

// reconnected reports whether a connection to the leader of an assigned partition has broken since the last call. The
// broker may have come back with a different history, which the client would keep reading without noticing.
func (s *source) reconnected() bool {
	broken := s.connFailures.take()
	if len(broken) == 0 {
		return false
	}

	for p, c := range s.cursors {
		if b, available := s.layout.partitions[p]; c.assigned && (!available || broken[b.leader]) {
			return true
		}
	}
	return false
}

// connFailures is a client hook that records the brokers whose connections have failed.
type connFailures struct {
	mu      sync.Mutex
	brokers map[int32]bool
}

func (b *connFailures) take() (brokers map[int32]bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	brokers, b.brokers = b.brokers, nil
	return brokers
}

func (b *connFailures) OnBrokerRead(broker kgo.BrokerMetadata, _ int16, _ int, _, _ time.Duration, err error) {
	if err == nil || errors.Is(err, context.Canceled) {
		return
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.brokers == nil {
		b.brokers = map[int32]bool{}
	}
	b.brokers[broker.NodeID] = true
}

func (b *connFailures) OnBrokerWrite(broker kgo.BrokerMetadata, key int16, n int, wait, took time.Duration, err error) {
	b.OnBrokerRead(broker, key, n, wait, took, err)
}
