package kafka

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"google.golang.org/protobuf/proto"

	"penstock/connect/internal/binding"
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
	binding.Settings
	Topics  []string `json:"topics"`
	Start   string   `json:"start"`
	OnGap   string   `json:"on_gap"`
	Group   string   `json:"group"`
	Headers bool     `json:"headers"`
}

func sourceConfigOf(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Start: "earliest", OnGap: "stop", Headers: true, Settings: binding.Settings{Type: "kafka.record"}}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}

	errs := []error{c.validate(), c.Validate(), oneOf("start", c.Start, "earliest", "latest"), oneOf("on_gap", c.OnGap, "stop", "skip")}
	if len(c.Topics) == 0 || len(c.Topics) > maxTopics {
		errs = append(errs, fmt.Errorf("topics: got %d, want 1 to %d", len(c.Topics), maxTopics))
	}
	for _, topic := range c.Topics {
		errs = append(errs, validateTopic("topics", topic))
	}
	return c, errors.Join(errs...)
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

// Open reports a gap if the committed offsets do not fit the topics. With many partitions, Read continues that check.
func (Source) Open(ctx context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()

	s, err := newSource(req)
	if err != nil {
		return nil, err
	}

	if err = s.rewind(ctx); err == nil {
		err = s.verify(ctx)
	}
	if err != nil {
		s.client.Close()
		return nil, classify(err)
	}

	s.monitor = startMonitor(s.client, s.cfg, s.layout, req.Offsets)
	return s, nil
}

// source is an open source. Only Read uses its fields, except for monitor and connFailures.
type source struct {
	cfg          sourceConfig
	client       *kgo.Client
	monitor      *monitor
	connFailures connFailures

	skipGap        bool // until the first batch
	checkpoint     checkpoint
	checkpointFull bool // the checkpoint has no space for all last records
	layout         *layout
	cursors        map[partition]*cursor
	unverified     []*cursor
	fetched        []*kgo.Record
	oversized      map[*kgo.Record]int64 // stand-ins in fetched, and the first offsets of their batches
	moved          map[*cursor]bool      // their offsets go into the next batch
}

func newSource(req *plugin.OpenSourceRequest) (s *source, err error) {
	s = &source{
		skipGap:   req.SkipGap,
		cursors:   cursorsOf(req.Offsets),
		oversized: map[*kgo.Record]int64{},
		moved:     map[*cursor]bool{},
	}

	if s.cfg, err = sourceConfigOf(req.Instance); err != nil {
		return nil, plugin.Permanent(err)
	}
	if s.checkpoint, err = decodeCheckpoint(req.Checkpoint, s.cursors); err != nil {
		return nil, plugin.Permanent(fmt.Errorf("read the checkpoint: %w", err))
	}

	s.client, err = s.cfg.client(
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(),                    // so that offsets pass the markers of transactions
		kgo.ConsumeResetOffset(kgo.NoResetOffset()), // never skip records silently
		kgo.FetchMaxBytes(fetchBytes), kgo.MaxConcurrentFetches(maxFetches), kgo.FetchMaxWait(fetchWait),
		kgo.MaxDecompressBatchBytes(maxDecompressed()), kgo.WithHooks(&s.connFailures),
	)
	return s, err
}

// maxDecompressed returns the limit for a decompressed batch, which is a quarter of max_memory. (The node sets GOMEMLIMIT
// to three quarters of it.) With the library's default, a single batch could get the process killed repeatedly, with
// nothing to identify the batch.
func maxDecompressed() int { return int(min(debug.SetMemoryLimit(-1)/3, 1<<30)) }

// rewind drops the records that the client has fetched ahead, and queues all partitions for verify.
func (s *source) rewind(ctx context.Context) error {
	assigned := map[string][]int32{}
	for p, c := range s.cursors {
		if c.assigned {
			assigned[p.topic] = append(assigned[p.topic], p.number)
			c.assigned = false
		}
	}
	s.client.RemoveConsumePartitions(assigned)
	s.fetched = nil
	clear(s.oversized)

	l, err := fetchLayout(ctx, s.client, s.cfg.Topics)
	if err != nil {
		return err
	}

	// Forget the connection failures so far, because every partition is about to be verified.
	s.connFailures.take()
	return s.adopt(l)
}

func (s *source) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	if err := s.advance(ctx, time.Duration(req.MaxWaitMs)*time.Millisecond); err != nil {
		return nil, classify(err)
	}

	// SkipGap only applies until the first batch, so hold that back until all partitions are verified.
	if len(s.unverified) > 0 {
		return &plugin.SourceBatch{}, nil
	}

	b := &plugin.SourceBatch{Records: s.take(int(req.MaxRecords), int(req.MaxBytes))}
	if len(s.moved) == 0 {
		return b, nil
	}

	for c := range s.moved {
		b.Offsets = append(b.Offsets, &plugin.Offset{Partition: c.name(), Position: uint64(c.next)})
	}
	clear(s.moved)
	s.skipGap = false

	var complete bool
	if b.Checkpoint, complete = s.checkpoint.encode(s.cursors); !complete && !s.checkpointFull {
		slog.Warn("the checkpoint is full, so a restore of some partitions can go unnoticed; spread the topics over several sources")
	}
	s.checkpointFull = !complete
	return b, nil
}

// advance does the next step towards a batch.
func (s *source) advance(ctx context.Context, wait time.Duration) error {
	if len(s.unverified) == 0 {
		l, err := s.monitor.newLayout(s.layout.taken)
		if l != nil {
			err = s.adopt(l)
		}
		if err != nil {
			return err
		}
	}

	switch {
	case len(s.unverified) > 0:
		return s.verify(ctx)
	case len(s.fetched) == 0 && len(s.moved) == 0:
		return s.poll(ctx, wait)
	}
	return nil
}

// poll waits for records and stores them in s.fetched. It rewinds after a reconnection, or if the broker no longer has the
// expected offsets.
func (s *source) poll(ctx context.Context, wait time.Duration) error {
	pollCtx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	fetches := s.client.PollFetches(pollCtx)
	if s.reconnected() {
		return s.rewind(ctx)
	}

	s.fetched = fetches.Records()
	for _, e := range fetches.Errors() {
		large, isLarge := errors.AsType[*kgo.ErrDecompressTooLarge](e.Err)
		_, truncated := errors.AsType[*kgo.ErrDataLoss](e.Err)
		switch {
		case errors.Is(e.Err, context.DeadlineExceeded):
		case truncated || errors.Is(e.Err, kerr.OffsetOutOfRange):
			return s.rewind(ctx) // verify finds out what is missing
		case isLarge:
			if err := s.skipOversized(ctx, large); err != nil {
				return err
			}
		default:
			return fmt.Errorf("fetch %v: %w", partition{e.Topic, e.Partition}, e.Err)
		}
	}
	return nil
}

// skipOversized skips a batch that is too large to decompress. It queues a placeholder record with the compressed bytes,
// which convert turns into poison.
func (s *source) skipOversized(ctx context.Context, large *kgo.ErrDecompressTooLarge) error {
	p := partition{large.Topic, large.Partition}
	batch, err := s.fetchBatch(ctx, p, large.Offset)
	if err != nil {
		return err
	}

	r := &kgo.Record{
		Topic:       p.topic,
		Partition:   p.number,
		Offset:      large.NextOffset - 1,
		LeaderEpoch: large.Epoch,
		Value:       batch.RecordBatches,
	}
	s.fetched = append(s.fetched, r)
	s.oversized[r] = large.Offset

	s.client.SetOffsets(map[string]map[int32]kgo.EpochOffset{p.topic: {p.number: {Epoch: large.Epoch, Offset: large.NextOffset}}})
	return nil
}

// take converts as many fetched records as fit, and moves the cursors past them.
func (s *source) take(maxRecords, space int) (records []*plugin.Record) {
	last := map[*cursor]*kgo.Record{}
	for ; len(s.fetched) > 0 && len(records) < maxRecords; s.fetched = s.fetched[1:] {
		r := s.fetched[0]
		c := s.cursors[partition{r.Topic, r.Partition}]
		if !r.Attrs.IsControl() {
			record := s.convert(r, c)
			if space -= proto.Size(record); space < 0 && len(records) > 0 {
				break
			}
			records = append(records, record)
		}
		last[c] = r
	}

	for c, r := range last {
		c.next = r.Offset + 1
		c.last = identityOf(r)
		s.moved[c] = true
		if _, ok := s.oversized[r]; ok {
			c.last.sum = 0
		}
	}

	if len(s.fetched) == 0 {
		clear(s.oversized)
	}
	return records
}

func (s *source) convert(r *kgo.Record, c *cursor) *plugin.Record {
	uri := s.checkpoint.URIs[r.Topic]
	first, ok := s.oversized[r]
	if !ok {
		return &plugin.Record{Event: s.cfg.eventOf(r, c.name(), uri)}
	}

	return &plugin.Record{
		Event: &plugin.Event{Id: fmt.Sprintf("%s/%d", c.name(), first), Source: uri, Type: s.cfg.Type, Data: r.Value},
		Poison: fmt.Sprintf("the record batch with the offsets %d to %d decompresses to more than %d MiB, a quarter of max_memory",
			first, r.Offset, maxDecompressed()>>20),
	}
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
