package nats

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"penstock/plugin"
)

// cursor tracks the source's position and verifies that no message is skipped. With a durable consumer, the server tracks
// the position, and the cursor only identifies the stream.
type cursor struct {
	*session
	config sourceConfig
	at     checkpoint

	// history counts how often an operator has let the source start over because the stream was recreated or restored.
	// Sequences are reused in that case, so each history has its own name in the offsets.
	history  int
	next     uint64 // the stream sequence to read
	received uint64 // the last consumer sequence
	// floating lets the first message be a later one than next. The source wants the oldest message, and a full stream
	// removes that one with each write.
	floating bool
}

// checkpoint says which history the offset belongs to.
type checkpoint struct {
	Stream  string    `json:"stream"`
	Created time.Time `json:"created,omitzero"` // of the stream
	Time    time.Time `json:"time,omitzero"`    // of the message before the offset
}

// newCursor returns a cursor at the committed offset. It reports a gap if the stream was recreated or restored, or if
// unread messages were removed.
func newCursor(ctx context.Context, opened *session, config sourceConfig, req *plugin.OpenSourceRequest) (*cursor, error) {
	c := &cursor{session: opened, config: config}
	info := opened.stream.CachedInfo()

	if len(req.Checkpoint) > 0 {
		if err := json.Unmarshal(req.Checkpoint, &c.at); err != nil {
			return nil, fmt.Errorf("decode the checkpoint: %w", err)
		}
	}
	if c.at.Stream != config.Stream {
		c.at = checkpoint{Stream: config.Stream}
	}
	c.findOffset(req.Offsets)

	evidence, err := c.findDivergence(ctx, info)
	if err != nil {
		return nil, err
	}

	first := max(info.State.FirstSeq, 1)
	switch {
	case evidence != "" && !req.SkipGap:
		return nil, plugin.Gap(fmt.Errorf("it was created again or restored: %s; messages that the source has not read may be "+
			"missing; a skip reads the stream from its start", evidence))
	case evidence != "":
		slog.Warn("reading a stream with another history from its start", "sign", evidence)
		c.history++
		c.next = first
		c.at.Time = time.Time{}
		c.floating = info.State.Msgs > 0
	case c.next > 0 && c.next < first && !req.SkipGap && c.removalIsGap():
		return nil, removed(c.next, first)
	case c.next < first:
		c.logSkipTo(first)
		c.next, c.at.Time = first, time.Time{}
		c.floating = info.State.Msgs > 0
	}

	c.at.Created = info.Created.UTC()
	return c, nil
}

// findOffset moves the cursor to the committed offset of the latest history.
func (c *cursor) findOffset(offsets []*plugin.Offset) {
	for _, o := range offsets {
		suffix, later := strings.CutPrefix(o.Partition, c.config.Stream+"@")
		history, err := strconv.Atoi(suffix)
		if !later {
			history, err = 0, nil
		}

		ours := err == nil && (later || o.Partition == c.config.Stream)
		if ours && history >= c.history && c.config.Consumer == "" {
			c.history, c.next = history, o.Position
		}
	}
}

// findDivergence describes the evidence that the stream was recreated or restored, or returns "" if there is none. A matching
// last message takes precedence over the stream's creation time, because a complete copy of the stream is as good as the
// original. If the checkpoint has neither, the cursor adopts what it finds.
func (c *cursor) findDivergence(ctx context.Context, info *jetstream.StreamInfo) (evidence string, err error) {
	if last := c.next - 1; c.next > 1 {
		if info.State.LastSeq < last {
			return fmt.Sprintf("sequence %d is committed, but the last is %d", last, info.State.LastSeq), nil
		}
		switch stored, err := c.timeOf(ctx, last); {
		case errors.Is(err, jetstream.ErrMsgNotFound):
		case err != nil:
			return "", fmt.Errorf("get sequence %d: %w", last, err)
		case c.at.Time.IsZero():
			c.at.Time = stored.UTC()
		case stored.Equal(c.at.Time):
			return "", nil
		default:
			return fmt.Sprintf("sequence %d is another message now", last), nil
		}
	}

	if !c.at.Created.IsZero() && !c.at.Created.Equal(info.Created) {
		return fmt.Sprintf("it dates from %s, not from %s", info.Created.UTC().Format(time.RFC3339), c.at.Created.Format(time.RFC3339)), nil
	}
	return "", nil
}

// timeOf returns the time at which the stream stored a message. The library's GetMsg would not do: it fails at malformed
// headers, and with allow_direct it takes the message's own headers for the server's response.
func (c *cursor) timeOf(ctx context.Context, seq uint64) (time.Time, error) {
	subject := jetstream.DefaultAPIPrefix + "STREAM.MSG.GET." + c.config.Stream
	m, err := c.conn.RequestWithContext(ctx, subject, fmt.Appendf(nil, `{"seq":%d}`, seq))
	if err != nil {
		return time.Time{}, err
	}

	var response struct {
		Error   *jetstream.APIError
		Message struct{ Time time.Time }
	}
	if err = json.Unmarshal(m.Data, &response); err == nil && response.Error != nil {
		err = response.Error
	}
	return response.Message.Time, err
}

// consumer creates an ephemeral consumer at the offset, unless the source has a durable one.
func (c *cursor) consumer(ctx context.Context, key string) (jetstream.Consumer, error) {
	if c.config.Consumer != "" {
		return c.stream.Consumer(ctx, c.config.Consumer)
	}

	idle := capAt(c.stream.CachedInfo().Config.ConsumerLimits.InactiveThreshold, time.Minute)
	return c.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{
		Description:       "penstock " + key,
		FilterSubjects:    c.config.Subjects,
		AckPolicy:         jetstream.AckNonePolicy,
		MemoryStorage:     true,
		Replicas:          1,
		InactiveThreshold: idle,
		DeliverPolicy:     jetstream.DeliverByStartSequencePolicy,
		OptStartSeq:       c.next,
	})
}

// advance moves the cursor past the arrivals. It fails if they are out of order or if unread messages were removed from the
// start of the stream.
func (c *cursor) advance(ctx context.Context, arrivals []arrival) error {
	batchStart := c.next
	var firstGap uint64
	for _, a := range arrivals {
		seq := a.meta.Sequence
		if seq.Consumer != c.received+1 || seq.Stream < c.next {
			return fmt.Errorf("delivery %d with sequence %d is out of order; the source resumes at its offset", seq.Consumer, seq.Stream)
		}
		if c.floating {
			c.logSkipTo(seq.Stream)
		} else if firstGap == 0 && seq.Stream > c.next {
			firstGap = c.next
		}

		c.floating = false
		c.received = seq.Consumer
		c.next = seq.Stream + 1
		c.at.Time = a.meta.Timestamp.UTC()
	}

	if firstGap == 0 || !c.removalIsGap() {
		return nil
	}

	// A hole inside the stream is a deliberate deletion.
	info, err := c.stream.Info(ctx)
	if err == nil && info.State.FirstSeq > firstGap {
		// The arrivals before the hole are lost too, because the error drops their batch.
		return removed(batchStart, info.State.FirstSeq)
	}
	return err
}

// logSkipTo logs the removed messages that the cursor passes over on its way to seq. It logs nothing if the source has no
// position yet, or if a subject filter may not have matched them.
func (c *cursor) logSkipTo(seq uint64) {
	if c.next > 0 && c.next < seq && len(c.config.Subjects) == 0 {
		slog.Warn("skipping messages that the stream has removed", "stream", c.config.Stream, "from", c.next, "to", seq-1)
	}
}

// removalIsGap reports whether removing unread messages from the start of the stream counts as a gap. With a subject filter
// it does not, because there is no way to tell whether they matched.
func (c *cursor) removalIsGap() bool { return !c.config.SkipMissing && len(c.config.Subjects) == 0 }

func removed(from, first uint64) error {
	return plugin.Gap(fmt.Errorf("sequences %d to %d were removed before they were read", from, first-1))
}

// stamp gives a batch the cursor's checkpoint and offset.
func (c *cursor) stamp(batch *plugin.SourceBatch) (err error) {
	name := c.config.Stream
	if c.history > 0 {
		name += "@" + strconv.Itoa(c.history)
	}
	if c.config.Consumer == "" {
		batch.Offsets = []*plugin.Offset{{Partition: name, Position: c.next}}
	}

	batch.Checkpoint, err = json.Marshal(c.at)
	return err
}
