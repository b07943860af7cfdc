package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

type sinkConfig struct {
	connection
	Topic                 string `json:"topic"`
	Mode                  string `json:"mode"`
	MarksTopic            string `json:"marks_topic"`
	TransactionalIDPrefix string `json:"transactional_id_prefix"`
}

func sinkConfigOf(in *plugin.Instance) (sinkConfig, error) {
	c := sinkConfig{Mode: "binary", MarksTopic: "penstock-marks", TransactionalIDPrefix: "penstock/"}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.Topic == c.MarksTopic {
		return c, errors.New("marks_topic: must differ from topic")
	}
	return c, errors.Join(c.validate(), validateTopic("topic", c.Topic), validateTopic("marks_topic", c.MarksTopic),
		oneOf("mode", c.Mode, "binary", "structured"))
}

// Sink writes to a topic. It implements plugin.SinkConnector.
type Sink struct{}

// Describe validates the configuration.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := sinkConfigOf(in)
	return &plugin.Description{Exactness: plugin.ExactnessTransaction}, err
}

// Open leaves connecting to Deliver, which has to do that after each failure anyway.
func (Sink) Open(_ context.Context, in *plugin.Instance) (plugin.Sink, error) {
	cfg, err := sinkConfigOf(in)
	if err != nil {
		return nil, plugin.Permanent(err)
	}
	return &sink{cfg: cfg, instance: in, turn: make(chan struct{}, 1)}, nil
}

type sink struct {
	plugin.NoSchema
	cfg      sinkConfig
	instance *plugin.Instance
	// turn is the lock for producer, because a transactional id has one transaction at a time.
	turn     chan struct{}
	producer *producer // nil after a failure
}

// errRefused marks an error that the content of some event has caused.
var errRefused = errors.New("the record is refused")

func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for earlier transactions: %w", ctx.Err())
	}
	results, err := s.bisect(ctx, batch, batch.Deliveries)
	if err = classify(err); len(results) == 0 {
		return nil, err
	}
	for len(results) < len(batch.Deliveries) {
		results = append(results, plugin.Failed(plugin.ClassOf(err), err))
	}
	return results, nil
}

// bisect halves a refused part until the bad event stands alone, because Kafka fails its neighbours with it. It stops
// at any other error, and returns the results so far.
func (s *sink) bisect(ctx context.Context, batch *plugin.SinkBatch, part []*plugin.Delivery) ([]*plugin.Result, error) {
	results, err := s.write(ctx, batch, part)
	switch {
	case !errors.Is(err, errRefused):
		return results, err
	case len(part) == 1 && batch.Parks:
		return []*plugin.Result{plugin.Failed(plugin.ClassPermanent, withCode(err))}, errors.New("an earlier event of the batch is refused")
	case len(part) == 1:
		return []*plugin.Result{plugin.Failed(plugin.ClassPermanent, withCode(err))}, nil
	}
	half := len(part) / 2
	if results, err = s.bisect(ctx, batch, part[:half]); err != nil {
		return results, err
	}
	rest, err := s.bisect(ctx, batch, part[half:])
	return append(results, rest...), err
}

// write commits the unmarked events of part in one transaction.
func (s *sink) write(ctx context.Context, batch *plugin.SinkBatch, part []*plugin.Delivery) (results []*plugin.Result, err error) {
	if s.producer == nil {
		if s.producer, err = openProducer(ctx, s.cfg, s.instance); err != nil {
			return nil, err
		}
	}
	var records []*kgo.Record
	var seqs []uint64
	for _, d := range part {
		switch r, err := s.encode(d.Event, batch.Ordered); {
		case s.producer.marks.has(batch.Job, d.Seq):
			results = append(results, plugin.AlreadyThere())
		case err != nil:
			return nil, fmt.Errorf("%w: %w", errRefused, err)
		default:
			results, records, seqs = append(results, plugin.Delivered()), append(records, r), append(seqs, d.Seq)
		}
	}
	if len(records) == 0 {
		return results, nil
	}
	if err := s.producer.commit(ctx, append(records, s.producer.marks.add(batch.Job, seqs, batch.SettledBelow)...)); err != nil {
		// The transaction may have committed. Only a new producer can find out, from the marks.
		s.producer.close()
		s.producer = nil
		return nil, err
	}
	return results, nil
}

func (s *sink) encode(e *plugin.Event, ordered bool) (*kgo.Record, error) {
	defaultKey := ""
	if ordered { // records without a key would spread over the partitions
		defaultKey = s.instance.Channel
	}
	r, err := s.cfg.recordOf(e, defaultKey)
	if err == nil && len(r.Value) > s.producer.maxBytes { // spares aborted transactions in the most common case
		err = fmt.Errorf("%d bytes, but the topic's max.message.bytes is %d: %w", len(r.Value), s.producer.maxBytes, kerr.MessageTooLarge)
	}
	return r, err
}

func (s *sink) Close() error {
	if s.producer != nil {
		s.producer.close()
	}
	return nil
}
