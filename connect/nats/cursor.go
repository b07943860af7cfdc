package nats

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"penstock/plugin"
)

// cursor is the place of a source that keeps its offset in Penstock's log. It makes sure that no message is skipped.
type cursor struct {
	stream   jetstream.Stream
	config   sourceConfig
	next     uint64 // the stream sequence to read, or 0 for the oldest
	received uint64 // the last consumer sequence
}

// checkpoint identifies the message before the offset.
type checkpoint struct {
	Stream string    `json:"stream"`
	Time   time.Time `json:"time"`
}

var errReplaced = errors.New("the stream was created again or lost its newest messages; rename the source to read it from its start")

// resume creates an ephemeral consumer at the committed offset.
func (c *cursor) resume(ctx context.Context, req *plugin.OpenSourceRequest) (jetstream.Consumer, error) {
	for _, offset := range req.Offsets {
		if offset.Partition == c.config.Stream {
			c.next = offset.Position
		}
	}
	consumer := jetstream.ConsumerConfig{
		Description: "penstock " + req.Instance.Key(), FilterSubjects: c.config.Subjects,
		AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: time.Minute,
	}
	if c.next > 0 {
		if err := c.checkSameStream(ctx, req.Checkpoint); err != nil {
			return nil, err
		}
		consumer.DeliverPolicy, consumer.OptStartSeq = jetstream.DeliverByStartSequencePolicy, c.next
	}
	return c.stream.CreateConsumer(ctx, consumer)
}

func (c *cursor) checkSameStream(ctx context.Context, encoded []byte) error {
	last := c.next - 1
	if end := c.stream.CachedInfo().State.LastSeq; end < last {
		return fmt.Errorf("sequence %d is committed, but the last is %d: %w", last, end, errReplaced)
	}
	var committed checkpoint
	if len(encoded) > 0 {
		if err := json.Unmarshal(encoded, &committed); err != nil {
			return fmt.Errorf("decode the checkpoint: %w", err)
		}
	}
	if committed.Stream != c.config.Stream {
		return nil
	}
	m, err := c.stream.GetMsg(ctx, last)
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound):
		return nil
	case err != nil:
		return fmt.Errorf("get sequence %d: %w", last, err)
	case !m.Time.Equal(committed.Time):
		return fmt.Errorf("sequence %d is another message now: %w", last, errReplaced)
	}
	return nil
}

// advance moves past the arrivals, and gives their batch its offset and checkpoint.
func (c *cursor) advance(ctx context.Context, arrivals []arrival, batch *plugin.SourceBatch) (err error) {
	var firstGap uint64
	for _, a := range arrivals {
		seq := a.meta.Sequence
		if seq.Consumer != c.received+1 || seq.Stream < c.next {
			return fmt.Errorf("delivery %d with sequence %d is out of order; the source resumes at its offset", seq.Consumer, seq.Stream)
		}
		if firstGap == 0 && seq.Stream > c.next {
			firstGap = c.next
		}
		c.received, c.next = seq.Consumer, seq.Stream+1
	}
	if err := c.checkGap(ctx, firstGap); err != nil {
		return err
	}
	batch.Offsets = []*plugin.Offset{{Partition: c.config.Stream, Position: c.next}}
	batch.Checkpoint, err = json.Marshal(checkpoint{c.config.Stream, arrivals[len(arrivals)-1].meta.Timestamp.UTC()})
	return err
}

// checkGap fails if the stream's start has overtaken the source. A gap inside the stream is a deliberate deletion.
// With a filter, nobody can tell whether the missing messages matched it.
func (c *cursor) checkGap(ctx context.Context, missing uint64) error {
	if missing == 0 || c.config.SkipMissing || len(c.config.Subjects) > 0 {
		return nil
	}
	info, err := c.stream.Info(ctx)
	if err == nil && info.State.FirstSeq > missing {
		return fmt.Errorf("sequences %d to %d were removed before they were read; set skip_missing to go on", missing, info.State.FirstSeq-1)
	}
	return err
}
