package kafka

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

// producer holds an emitter's transactional id. Kafka fences it when another producer takes that id, so its marks
// are current for as long as its commits succeed. It must not be used after an error.
type producer struct {
	cfg    sinkConfig
	client *kgo.Client
	close  func()
	marks  *marks
	// maxBytes is the topic's max.message.bytes as last seen. It only sizes requests, and Kafka decides what is too large.
	maxBytes int
}

// openProducer fences all earlier producers, and then reads the marks that they have left.
func openProducer(ctx context.Context, cfg sinkConfig, in *plugin.Instance) (*producer, error) {
	reader, err := cfg.client(kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(fetchWait))
	if err != nil {
		return nil, err
	}
	defer reader.Close()

	p := &producer{cfg: cfg, marks: newMarks(cfg.MarksTopic, in)}
	if p.maxBytes, err = prepareTopics(ctx, reader, cfg); err != nil {
		return nil, err
	}

	p.client, err = cfg.client(
		kgo.TransactionalID(cfg.TransactionalIDPrefix+in.Key()), kgo.TransactionTimeout(time.Duration(cfg.TransactionTimeout)),
		kgo.RecordPartitioner(partitioner{cfg.MarksTopic}), kgo.ProducerBatchMaxBytesFn(cfg.maxBytesOf),
	)
	if err != nil {
		return nil, err
	}
	p.close = sync.OnceFunc(p.client.Close)

	if err := p.loadMarks(ctx, reader); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (c sinkConfig) maxBytesOf(topic string) int32 {
	if topic == c.MarksTopic {
		return marksBatchBytes
	}
	return maxBatchBytes
}

// loadMarks commits a barrier and reads up to it. Reading to the end of the topic would not do, because the open
// transaction of another emitter hides all later records.
func (p *producer) loadMarks(ctx context.Context, reader *kgo.Client) error {
	if _, _, err := p.client.ProducerID(ctx); errors.Is(err, kerr.InvalidTransactionTimeout) {
		return fmt.Errorf("%w; set transaction_timeout to the broker's transaction.max.timeout.ms or less", err)
	} else if err != nil {
		return fmt.Errorf("take the transactional id: %w", err)
	}

	barrier := p.marks.barrier()
	if err := p.commit(ctx, nil, []*kgo.Record{barrier}); err != nil {
		return err
	}

	reader.AddConsumePartitions(map[string]map[int32]kgo.Offset{barrier.Topic: {0: kgo.NewOffset().AtStart()}})
	for {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("read the marks in %s: %w", barrier.Topic, err)
		}
		for r := range fetches.RecordsAll() {
			if bytes.Equal(r.Value, barrier.Value) {
				return nil
			}
			if err := p.marks.load(r); err != nil {
				return fmt.Errorf("read the marks in %s: offset %d: %w", barrier.Topic, r.Offset, err)
			}
		}
	}
}

// commit writes the events and their marks in one transaction. It takes two round trips if they fit one request.
func (p *producer) commit(ctx context.Context, events, marks []*kgo.Record) error {
	timeout := time.Duration(p.cfg.TransactionTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout,
		fmt.Errorf("not done within the transaction_timeout of %s: %w", timeout, context.DeadlineExceeded))
	defer cancel()

	// Closing the client is the only way to cancel a request that the broker may have seen.
	defer context.AfterFunc(ctx, p.close)()

	began := time.Now()
	if err := p.client.BeginTransaction(); err != nil {
		return fmt.Errorf("begin a transaction: %w", cmp.Or(context.Cause(ctx), err))
	}

	if err := p.produceAll(ctx, events, marks); err != nil {
		// If the abort fails, the next producer or the timeout aborts the transaction.
		_ = p.client.EndTransaction(ctx, kgo.TryAbort)
		return err
	}

	if err := p.client.EndTransaction(ctx, kgo.TryCommit); err != nil {
		return fmt.Errorf("commit the transaction: %w", cmp.Or(context.Cause(ctx), err))
	}

	plugin.SetGauge("transaction_seconds", time.Since(began).Seconds())
	return nil
}

// produceAll writes the events and marks in chunks that fit one record batch, because a whole chunk may go to the same
// partition.
func (p *producer) produceAll(ctx context.Context, events, marks []*kgo.Record) error {
	size := batchOverhead
	for i, r := range events {
		if size += sizeOf(r); size > p.maxBytes && i > 0 {
			if err := p.produce(ctx, events[:i]); err != nil {
				return err
			}
			return p.produceAll(ctx, events[i:], marks)
		}
	}

	if err := p.produce(ctx, slices.Concat(events, marks)); err != nil {
		return err
	}

	// If Kafka accepted more than we expected, the topic's limit may have been raised.
	if size > p.maxBytes {
		if limit, err := maxBytesOf(ctx, kadm.NewClient(p.client), p.cfg.Topic); err == nil {
			p.maxBytes = limit
		}
	}
	return nil
}

func (p *producer) produce(ctx context.Context, records []*kgo.Record) error {
	for _, r := range p.client.ProduceSync(ctx, records...) {
		switch {
		case r.Err == nil:
		case r.Record.Topic == p.cfg.Topic && isAny(r.Err, kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord):
			return fmt.Errorf("%w: about %d bytes: %w", errRejected, sizeOf(r.Record), r.Err)
		default:
			return fmt.Errorf("produce to %s: %w", r.Record.Topic, cmp.Or(context.Cause(ctx), r.Err))
		}
	}
	return nil
}

// partitioner hashes keys as Kafka's Java client does, but keeps the marks in partition 0, behind one barrier.
type partitioner struct{ marksTopic string }

func (p partitioner) ForTopic(topic string) kgo.TopicPartitioner {
	if topic == p.marksTopic {
		return kgo.ManualPartitioner().ForTopic(topic)
	}
	return kgo.StickyKeyPartitioner(nil).ForTopic(topic)
}
