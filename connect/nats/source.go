package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"penstock/connect/internal/queue"
	"penstock/plugin"
)

// Source reads a stream, either from the offset in Penstock's log or through a durable consumer.
type Source struct{}

type sourceConfig struct {
	settings
	Subjects    []string `json:"subjects"`
	SkipMissing bool     `json:"skip_missing"`
	Consumer    string   `json:"consumer"`
	Type        string   `json:"type"`
	ContentType string   `json:"content_type"`
	Headers     bool     `json:"headers"`
}

func parseSource(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Type: "nats.message", ContentType: "application/json"}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.Consumer != "" && (len(c.Subjects) > 0 || c.SkipMissing) {
		return c, errors.New("subjects and skip_missing do not apply with consumer, because the consumer selects the messages")
	}
	return c, c.validate()
}

// check refuses the settings under which the server could drop a message before it is committed.
func (c sourceConfig) check(ctx context.Context, s *session) error {
	if c.Consumer == "" {
		if retention := s.stream.CachedInfo().Config.Retention; retention != jetstream.LimitsPolicy {
			return fmt.Errorf("its retention is %s, which needs acknowledgements: set consumer to a durable pull consumer", retention)
		}
		return nil
	}
	consumer, err := s.stream.Consumer(ctx, c.Consumer)
	if err != nil {
		return fmt.Errorf("look up consumer %s: %w", c.Consumer, err)
	}
	if has := consumer.CachedInfo().Config; has.AckPolicy != jetstream.AckExplicitPolicy || has.MaxDeliver > 0 || has.HeadersOnly {
		return fmt.Errorf("consumer %s needs ack_policy explicit, max_deliver -1 and headers_only false, but has %s, %d and %t",
			c.Consumer, has.AckPolicy, has.MaxDeliver, has.HeadersOnly)
	}
	return nil
}

// eventOf leaves validation to the node, which keeps an unusable message as poison.
func (c sourceConfig) eventOf(m jetstream.Msg, meta *jetstream.MsgMetadata) *plugin.Event {
	valid := func(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
	header := func(name string) string { return valid(m.Headers().Get(name)) }
	e := &plugin.Event{
		// A stream that is created again uses the same sequences, so the id includes the time.
		Id:     fmt.Sprintf("%d-%d", meta.Sequence.Stream, meta.Timestamp.UnixNano()),
		Source: "/nats/" + url.PathEscape(c.Stream), Subject: valid(m.Subject()), Time: meta.Timestamp.UTC().Format(time.RFC3339Nano),
		Type: cmp.Or(header("ce-type"), c.Type), DataSchema: header("ce-dataschema"),
		DataContentType: cmp.Or(header("Content-Type"), c.ContentType), Data: m.Data(),
	}
	if c.Headers && len(m.Headers()) > 0 {
		e.Extensions = []*plugin.Extension{{Name: "natsheaders", Value: url.Values(m.Headers()).Encode()}}
	}
	return e
}

// Describe implements plugin.Checker.
func (Source) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := parseSource(in)
	return &plugin.Description{}, err
}

// Check implements plugin.Checker.
func (Source) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := parseSource(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}
	return c.try(ctx, c.check)
}

// Cleanup does nothing, because an ephemeral consumer expires, and a durable one belongs to the user.
func (Source) Cleanup(context.Context, *plugin.Instance) error { return nil }

// Open implements plugin.SourceConnector.
func (Source) Open(ctx context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	c, err := parseSource(req.Instance)
	if err != nil {
		return nil, err
	}
	opened, err := c.connect(ctx, c.check)
	if err != nil {
		return nil, err
	}
	life, stop := context.WithCancelCause(context.Background())
	s := &source{session: opened, config: c, inbox: queue.NewInbox[arrival](life), stop: stop}
	if err := s.consume(ctx, req); err != nil {
		defer s.conn.Close()
		return nil, s.describe("read stream "+c.Stream, err)
	}
	return s, nil
}

type source struct {
	*session
	config    sourceConfig
	cursor    *cursor // nil with a durable consumer
	inbox     queue.Inbox[arrival]
	stop      context.CancelCauseFunc
	consuming jetstream.ConsumeContext
}

type arrival struct {
	meta       *jetstream.MsgMetadata
	ackSubject string
}

func (s *source) consume(ctx context.Context, req *plugin.OpenSourceRequest) (err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	s.conn.SetClosedHandler(func(*nats.Conn) { s.stop(nats.ErrConnectionClosed) })
	var consumer jetstream.Consumer
	if s.config.Consumer != "" {
		consumer, err = s.stream.Consumer(ctx, s.config.Consumer)
	} else {
		s.cursor = &cursor{stream: s.stream, config: s.config}
		consumer, err = s.cursor.resume(ctx, req)
	}
	if err != nil {
		return err
	}
	// The client asks for half of this at a time, which must exceed the largest message.
	prefetch := jetstream.PullMaxBytes(2*s.conn.MaxPayload() + 1<<20)
	s.consuming, err = consumer.Consume(s.receive, prefetch,
		jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { s.stop(err) }))
	return err
}

func (s *source) receive(m jetstream.Msg) {
	meta, err := m.Metadata()
	if err != nil {
		s.stop(err)
		return
	}
	s.inbox.Put(s.config.eventOf(m, meta), arrival{meta, m.Reply()})
}

func (s *source) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	action := "read stream " + s.config.Stream
	records, arrivals, err := s.inbox.Take(ctx, req)
	if len(records) == 0 {
		return nil, s.describe(action, err)
	}
	plugin.SetGauge("lag_messages", float64(arrivals[len(arrivals)-1].meta.NumPending))
	batch := &plugin.SourceBatch{Records: records}
	if s.cursor != nil {
		return batch, s.describe(action, s.cursor.advance(ctx, arrivals, batch))
	}
	var subjects []string
	for _, a := range arrivals {
		subjects = append(subjects, a.ackSubject)
	}
	batch.Receipt = queue.Receipt(subjects)
	return batch, nil
}

// Ack waits until the server has confirmed each acknowledgement.
func (s *source) Ack(ctx context.Context, req *plugin.AckRequest) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var running errgroup.Group
	running.SetLimit(maxRequests)
	for _, subject := range queue.Handles(req.Receipt) {
		running.Go(func() error {
			_, err := s.conn.RequestWithContext(ctx, subject, []byte("+ACK"))
			return err
		})
	}
	return s.describe("acknowledge messages", running.Wait())
}

func (s *source) Close() error {
	s.stop(nil)
	s.consuming.Stop()
	s.conn.Close()
	return nil
}
