package kafka

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

// transactionTimeout is also the time for which the open transaction of a dead emitter can hold up consumers.
const transactionTimeout = 20 * time.Second

// producer holds an emitter's transactional id. Kafka fences it when another producer takes that id, so its marks
// are current for as long as its commits succeed. It must not be used after an error.
type producer struct {
	cfg      sinkConfig
	client   *kgo.Client
	close    func()
	marks    *marks
	maxBytes int // of a record batch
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
		kgo.TransactionalID(cfg.TransactionalIDPrefix+in.Key()), kgo.TransactionTimeout(transactionTimeout),
		kgo.RecordPartitioner(partitioner{cfg.MarksTopic}), kgo.ProducerBatchMaxBytesFn(p.maxBytesOf),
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

func (p *producer) maxBytesOf(topic string) int32 {
	if topic == p.cfg.MarksTopic {
		return marksBatchBytes
	}
	return int32(p.maxBytes)
}

// loadMarks commits a barrier and reads up to it. Reading to the end of the topic would not do, because the open
// transaction of another emitter hides all later records.
func (p *producer) loadMarks(ctx context.Context, reader *kgo.Client) error {
	barrier := p.marks.barrier()
	if err := p.commit(ctx, []*kgo.Record{barrier}); err != nil {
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

// commit writes the records in one transaction.
func (p *producer) commit(ctx context.Context, records []*kgo.Record) error {
	defer context.AfterFunc(ctx, p.close)() // the client never gives up a request that the broker may have seen
	began := time.Now()
	if err := p.client.BeginTransaction(); err != nil {
		return fmt.Errorf("begin a transaction: %w", cmp.Or(ctx.Err(), err))
	}
	if err := p.produce(ctx, records); err != nil {
		_ = p.client.EndTransaction(ctx, kgo.TryAbort) // else the next producer or the timeout aborts it
		return err
	}
	if err := p.client.EndTransaction(ctx, kgo.TryCommit); err != nil {
		return fmt.Errorf("commit the transaction: %w", cmp.Or(ctx.Err(), err))
	}
	plugin.SetGauge("transaction_seconds", time.Since(began).Seconds())
	return nil
}

func (p *producer) produce(ctx context.Context, records []*kgo.Record) error {
	for _, r := range p.client.ProduceSync(ctx, records...) {
		switch {
		case r.Err == nil:
		case r.Record.Topic == p.cfg.Topic && isAny(r.Err, kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord):
			return fmt.Errorf("%w: %w", errRefused, r.Err)
		default:
			return fmt.Errorf("produce to %s: %w", r.Record.Topic, cmp.Or(ctx.Err(), r.Err))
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
