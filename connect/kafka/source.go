package kafka

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"google.golang.org/protobuf/proto"

	"penstock/plugin"
)

const (
	// maxTopics keeps the checkpoint below 64 KiB.
	maxTopics = 100
	// These bound the memory for records that are fetched but not yet read. Kafka counts compressed bytes.
	fetchBytes = 2 << 20
	maxFetches = 4
	// fetchWait is short, because a fetch from an idle broker occupies one of maxFetches.
	fetchWait = 250 * time.Millisecond
)

type sourceConfig struct {
	connection
	Topics      []string `json:"topics"`
	Start       string   `json:"start"`
	OnGap       string   `json:"on_gap"`
	Group       string   `json:"group"`
	Type        string   `json:"type"`
	ContentType string   `json:"content_type"`
	Headers     bool     `json:"headers"`
}

func sourceConfigOf(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Start: "earliest", OnGap: "stop", Type: "kafka.record", ContentType: "application/json"}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	errs := []error{c.validate(), oneOf("start", c.Start, "earliest", "latest"), oneOf("on_gap", c.OnGap, "stop", "skip")}
	if len(c.Topics) == 0 || len(c.Topics) > maxTopics {
		errs = append(errs, fmt.Errorf("topics: got %d, want 1 to %d", len(c.Topics), maxTopics))
	}
	for _, topic := range c.Topics {
		errs = append(errs, validateTopic("topics", topic))
	}
	return c, errors.Join(errs...)
}

// checkpoint says which topics the committed offsets belong to.
type checkpoint struct {
	URIs map[string]string `json:"topics"` // as in layout
}

// Source reads topics. It implements plugin.SourceConnector.
type Source struct{}

// Describe validates the configuration.
func (Source) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := sourceConfigOf(in)
	return &plugin.Description{}, err
}

// Cleanup has nothing to do, because a consumer holds no data back. Kafka expires the offsets of a group by itself.
func (Source) Cleanup(context.Context, *plugin.Instance) error { return nil }

// Open fails if the committed offsets do not fit the topics.
func (Source) Open(ctx context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	s, err := newSource(req)
	if err != nil {
		return nil, err
	}
	l, err := fetchLayout(ctx, s.client, s.cfg.Topics)
	if err == nil {
		err = s.assign(l)
	}
	if err != nil {
		s.client.Close()
		return nil, classify(err)
	}
	s.monitor = startMonitor(s.client, s.cfg, l, s.resumed)
	return s, nil
}

// source is an open source. Only Read uses its fields, except for monitor. An offset is that of the next record.
type source struct {
	cfg     sourceConfig
	client  *kgo.Client
	monitor *monitor

	checkpoint checkpoint
	resumed    map[string]int64 // the committed offsets at Open, by partition name
	begun      map[string]bool  // topics with offsets, to which cfg.Start no longer applies
	assigned   map[partition]bool
	fetched    []*kgo.Record
	moved      map[partition]int64 // the offsets for the next batch
	newTopic   bool                // the next batch must have the checkpoint
}

func newSource(req *plugin.OpenSourceRequest) (s *source, err error) {
	s = &source{
		checkpoint: checkpoint{URIs: map[string]string{}}, resumed: map[string]int64{}, begun: map[string]bool{},
		assigned: map[partition]bool{}, moved: map[partition]int64{},
	}
	if s.cfg, err = sourceConfigOf(req.Instance); err != nil {
		return nil, plugin.Permanent(err)
	}
	if len(req.Checkpoint) > 0 {
		if err := json.Unmarshal(req.Checkpoint, &s.checkpoint); err != nil {
			return nil, plugin.Permanent(fmt.Errorf("read the checkpoint: %w", err))
		}
	}
	for _, o := range req.Offsets {
		topic, _, _ := strings.Cut(o.Partition, "/")
		s.resumed[o.Partition], s.begun[topic] = int64(o.Position), true
	}
	s.client, err = s.cfg.client(
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(),                    // so that offsets pass the markers of transactions
		kgo.ConsumeResetOffset(kgo.NoResetOffset()), // never skip records silently
		kgo.FetchMaxBytes(fetchBytes), kgo.MaxConcurrentFetches(maxFetches), kgo.FetchMaxWait(fetchWait),
		kgo.MaxDecompressBatchBytes(maxDecompressed()),
	)
	return s, err
}

// maxDecompressed is a quarter of max_memory, of which the node passes three quarters as GOMEMLIMIT. With the library's
// limit, one batch would get the process killed again and again, and nothing would name that batch.
func maxDecompressed() int { return int(min(debug.SetMemoryLimit(-1)/3, 1<<30)) }

// assign begins to consume the partitions that are new in l. Their first offsets go into the next batch, because
// "latest" would otherwise mean a later place after a restart. An unavailable partition waits for a later layout.
func (s *source) assign(l *layout) error {
	for p, err := range l.unavailable {
		if s.cfg.Start == "latest" && !s.begun[p.topic] { // it would later count as new, and be read from its start
			return err
		}
	}
	for topic, uri := range l.uris {
		switch before, ok := s.checkpoint.URIs[topic]; {
		case !ok:
			s.checkpoint.URIs[topic], s.newTopic = uri, true
		case before != uri:
			return fmt.Errorf("topic %s was created again or is in another cluster: the offsets belong to %s, not to %s; "+
				"give the source a new name to start over", topic, before, uri)
		}
	}
	added := map[string]map[int32]kgo.Offset{}
	for p, b := range l.partitions {
		if s.assigned[p] {
			continue
		}
		offset, err := s.firstOffset(p, b)
		if err != nil {
			return err
		}
		s.assigned[p], s.moved[p] = true, offset
		if added[p.topic] == nil {
			added[p.topic] = map[int32]kgo.Offset{}
		}
		added[p.topic][p.number] = kgo.NewOffset().At(offset)
	}
	s.client.AddConsumePartitions(added)
	for topic := range l.uris {
		s.begun[topic] = true
	}
	return nil
}

func (s *source) firstOffset(p partition, b bounds) (int64, error) {
	switch offset, ok := s.resumed[p.String()]; {
	case !ok && !s.begun[p.topic] && s.cfg.Start == "latest":
		return b.end, nil
	case !ok:
		return b.start, nil
	case offset > b.end:
		return 0, fmt.Errorf("partition %v ends at offset %d, but the source has read up to %d", p, b.end, offset)
	case offset >= b.start:
		return offset, nil
	case s.cfg.OnGap == "skip":
		slog.Warn("skipping records that Kafka has deleted", "partition", p.String(), "from", offset, "to", b.start-1)
		return b.start, nil
	default:
		return 0, fmt.Errorf("partition %v: Kafka has deleted the unread offsets %d to %d; on_gap: skip continues without them", p, offset, b.start-1)
	}
}

func (s *source) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	l, err := s.monitor.newLayout()
	if l != nil {
		err = s.assign(l)
	}
	if err == nil && len(s.fetched) == 0 && len(s.moved) == 0 {
		err = s.poll(ctx, time.Duration(req.MaxWaitMs)*time.Millisecond)
	}
	if err != nil {
		return nil, classify(err)
	}
	b := &plugin.SourceBatch{Records: s.take(int(req.MaxRecords), int(req.MaxBytes))}
	for p, offset := range s.moved {
		b.Offsets = append(b.Offsets, &plugin.Offset{Partition: p.String(), Position: uint64(offset)})
	}
	clear(s.moved)
	if s.newTopic {
		s.newTopic = false
		b.Checkpoint, err = json.Marshal(s.checkpoint)
	}
	return b, err
}

func (s *source) poll(ctx context.Context, wait time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	fetches := s.client.PollFetches(ctx)
	for _, e := range fetches.Errors() {
		if large, ok := errors.AsType[*kgo.ErrDecompressTooLarge](e.Err); ok {
			return fmt.Errorf("fetch %v: the batch at offset %d decompresses to more than %d MiB, a quarter of max_memory; raise max_memory",
				partition{e.Topic, e.Partition}, large.Offset, maxDecompressed()>>20)
		}
		if !errors.Is(e.Err, context.DeadlineExceeded) {
			return fmt.Errorf("fetch %v: %w", partition{e.Topic, e.Partition}, e.Err)
		}
	}
	s.fetched = fetches.Records()
	return nil
}

// take converts as many fetched records as fit, and notes their offsets.
func (s *source) take(maxRecords, room int) (records []*plugin.Record) {
	for ; len(s.fetched) > 0 && len(records) < maxRecords; s.fetched = s.fetched[1:] {
		r := s.fetched[0]
		if !r.Attrs.IsControl() {
			e := s.cfg.eventOf(r, s.checkpoint.URIs[r.Topic])
			if room -= proto.Size(e); room < 0 && len(records) > 0 {
				break
			}
			records = append(records, &plugin.Record{Event: e})
		}
		s.moved[partition{r.Topic, r.Partition}] = r.Offset + 1
	}
	return records
}

func (s *source) Ack(_ context.Context, req *plugin.AckRequest) error {
	s.monitor.acknowledge(req.Offsets)
	return nil
}

func (s *source) Close() error {
	s.monitor.stop()
	s.client.Close()
	return nil
}
