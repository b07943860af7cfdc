package kafka

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/config"
	"penstock/plugin"
)

// sinkConfig is the configuration of a Kafka emitter. Mode is the CloudEvents content mode, "binary" or "structured", or
// else "original", which restores the record of an event that came from Kafka and uses "binary" for other events.
// MarksTopic records which events have been written, in the same transaction, so that a retry does not duplicate them.
type sinkConfig struct {
	connection
	Topic                 string `json:"topic"`
	Mode                  string `json:"mode"`
	MarksTopic            string `json:"marks_topic"`
	TransactionalIDPrefix string `json:"transactional_id_prefix"`
	// TransactionTimeout is also the time for which the open transaction of a dead emitter can hold up consumers.
	TransactionTimeout config.Duration `json:"transaction_timeout"`
}

// sinkConfigOf decodes the instance's configuration over the defaults, and validates it without connecting.
func sinkConfigOf(in *plugin.Instance) (sinkConfig, error) {
	c := sinkConfig{
		Mode:                  "original",
		MarksTopic:            "penstock-marks",
		TransactionalIDPrefix: "penstock/",
		TransactionTimeout:    config.Duration(20 * time.Second),
	}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}

	if c.Topic == c.MarksTopic {
		return c, errors.New("marks_topic: must differ from topic")
	}
	if timeout := time.Duration(c.TransactionTimeout); timeout < time.Second || timeout > time.Hour {
		return c, fmt.Errorf("transaction_timeout: got %s, want 1s to 1h", timeout)
	}
	return c, errors.Join(c.validate(), validateTopic("topic", c.Topic), validateTopic("marks_topic", c.MarksTopic),
		oneOf("mode", c.Mode, "original", "binary", "structured"))
}

// Sink writes to a topic. It implements plugin.SinkConnector.
type Sink struct{}

// Describe validates the configuration.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := sinkConfigOf(in)
	return &plugin.Description{Exactness: plugin.ExactnessTransaction, JoinsBatches: true}, err
}

// Open returns a sink without connecting, since Deliver has to reconnect after each failure anyway.
func (Sink) Open(_ context.Context, in *plugin.Instance) (plugin.Sink, error) {
	cfg, err := sinkConfigOf(in)
	if err != nil {
		return nil, plugin.Permanent(err)
	}
	return &sink{cfg: cfg, instance: in, turn: make(chan struct{}, 1), pace: pace{bytes: maxPartBytes}}, nil
}

type sink struct {
	plugin.NoSchema
	cfg      sinkConfig
	instance *plugin.Instance
	// turn is the lock for the fields below, because a transactional id has one transaction at a time.
	turn       chan struct{}
	producer   *producer // nil after a failure
	pace       pace
	superseded error // kept, because each new producer would fence the newer owner once more
}

// errRejected marks an error that the content of some event has caused.
var errRejected = errors.New("the record is rejected")

// item is an event on its way to Kafka.
type item struct {
	seq    uint64
	record *kgo.Record
	err    error // instead of record
}

// attempt is one call of Deliver. It has results for the first events of its batch.
type attempt struct {
	*sink
	batch   *plugin.SinkBatch
	allowed time.Duration // for the whole call
	results []*plugin.Result
}

func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()

	a := &attempt{sink: s, batch: batch, allowed: timeLeft(ctx)}
	items := s.encode(batch)

	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for earlier transactions: %w", ctx.Err())
	}

	err := classify(a.writeInParts(ctx, items))
	if len(a.results) == 0 {
		return nil, err
	}

	for len(a.results) < len(items) {
		a.results = append(a.results, plugin.Failed(plugin.ClassOf(err), err))
	}
	return a.results, nil
}

func timeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline)
	}
	return math.MaxInt64
}

func (s *sink) encode(batch *plugin.SinkBatch) []item {
	defaultKey := ""

	// Records without a key would be spread over the partitions and lose their order.
	if batch.Ordered {
		defaultKey = s.instance.Channel
	}

	items := make([]item, len(batch.Deliveries))
	for i, d := range batch.Deliveries {
		items[i].seq = d.Seq
		items[i].record, items[i].err = s.cfg.recordOf(d.Event, defaultKey)
	}
	return items
}

// writeInParts splits the items into transactions that are small enough to finish in time, so that a slow link still makes
// progress.
func (a *attempt) writeInParts(ctx context.Context, items []item) error {
	budget := min(time.Duration(a.cfg.TransactionTimeout), a.allowed)
	inherited := a.producer != nil
	for len(a.results) < len(items) {
		if timeLeft(ctx) < min(2*a.pace.took, a.allowed/2) {
			return errors.New("the attempt has no time left for another transaction")
		}
		if err := a.connect(ctx); err != nil {
			return err
		}

		rest := items[len(a.results):]
		n, size := nextPart(rest, a.pace.bytes, a.producer.maxBytes)
		began := time.Now()
		err := a.bisect(ctx, rest[:n])

		timedOut := errors.Is(err, context.DeadlineExceeded)
		switch {
		case err == nil:
			a.pace.committed(size, time.Since(began), budget)
		case timedOut && n > 1 && a.pace.shrink(size) && ctx.Err() == nil:
		// Retry with a smaller transaction.
		case inherited && !timedOut && a.producer == nil && !errors.Is(err, errHeldBack) && ctx.Err() == nil:
			// Kafka may have expired or fenced the producer since the last attempt, so retry once with a new one.
			inherited = false
		default:
			return err
		}
	}
	return nil
}

func (s *sink) connect(ctx context.Context) (err error) {
	if s.producer != nil || s.superseded != nil {
		return s.superseded
	}

	err = awaitCoordinator(ctx, func() (err error) {
		s.producer, err = openProducer(ctx, s.cfg, s.instance)
		return err
	})
	if errors.Is(err, errSuperseded) {
		s.superseded = err
	}
	return err
}

var errHeldBack = errors.New("an earlier event of the batch is rejected")

// bisect writes part. Kafka fails the neighbours of a bad event along with it, so after a rejection bisect retries each
// half until the bad event is isolated. It stops at any other error.
func (a *attempt) bisect(ctx context.Context, part []item) error {
	err := a.write(ctx, part)
	if !errors.Is(err, errRejected) {
		return err
	}

	if len(part) == 1 {
		a.results = append(a.results, plugin.Failed(plugin.ClassPermanent, withCode(err)))
		if a.batch.Parks {
			return errHeldBack
		}
		return nil
	}

	if err := a.bisect(ctx, part[:len(part)/2]); err != nil {
		return err
	}
	return a.bisect(ctx, part[len(part)/2:])
}

// write commits the unmarked events of part in one transaction.
func (a *attempt) write(ctx context.Context, part []item) error {
	if err := a.connect(ctx); err != nil {
		return err
	}

	var results []*plugin.Result
	var records []*kgo.Record
	var seqs []uint64
	for _, it := range part {
		switch {
		case a.producer.marks.has(a.batch.Job, it.seq):
			results = append(results, plugin.AlreadyThere())
		case it.err != nil:
			return fmt.Errorf("%w: %w", errRejected, it.err)
		default:
			// Copy the record, because the client modifies it.
			r := &kgo.Record{Topic: it.record.Topic, Key: it.record.Key, Value: it.record.Value, Headers: it.record.Headers}
			results = append(results, plugin.Delivered())
			records = append(records, r)
			seqs = append(seqs, it.seq)
		}
	}

	if len(records) > 0 {
		if err := a.producer.commit(ctx, records, a.producer.marks.add(a.batch.Job, seqs, a.batch.SettledBelow)); err != nil {
			// The transaction may have committed. Only a new producer can find out, from the marks.
			a.producer.close()
			a.producer = nil
			return err
		}
	}

	a.results = append(a.results, results...)
	return nil
}

func (s *sink) Close() error {
	if s.producer != nil {
		s.producer.close()
	}
	return nil
}
