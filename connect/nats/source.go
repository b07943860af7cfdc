package nats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"penstock/connect/internal/binding"
	"penstock/connect/internal/queue"
	"penstock/plugin"
)

// Source reads a stream, either from the offset in Penstock's log or through a durable consumer.
type Source struct{}

type sourceConfig struct {
	settings
	binding.Settings
	Subjects    []string `json:"subjects"`
	SkipMissing bool     `json:"skip_missing"`
	Consumer    string   `json:"consumer"`
	Headers     bool     `json:"headers"`
}

func parseSource(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Settings: binding.Settings{Type: "nats.message"}}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.Consumer != "" && (len(c.Subjects) > 0 || c.SkipMissing) {
		return c, errors.New("subjects and skip_missing do not apply with consumer, because the consumer selects the messages")
	}
	return c, errors.Join(c.validate(), c.Validate())
}

// check rejects the settings under which the server could drop a message before it is committed.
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

	actual := consumer.CachedInfo().Config
	if len(actual.PriorityGroups) > 0 {
		return fmt.Errorf("consumer %s has priority groups, and the source belongs to none", c.Consumer)
	}
	if actual.AckPolicy != jetstream.AckExplicitPolicy || actual.MaxDeliver > 0 || actual.HeadersOnly {
		return fmt.Errorf("consumer %s needs ack_policy explicit, max_deliver -1 and headers_only false, but has %s, %d and %t",
			c.Consumer, actual.AckPolicy, actual.MaxDeliver, actual.HeadersOnly)
	}
	return nil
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

	check := func(ctx context.Context, s *session) error {
		return errors.Join(c.check(ctx, s), c.checkSubjects(ctx, s))
	}
	return c.try(ctx, check, "permission to read", "pulling would take messages")
}

// checkSubjects reports a filter that can never match, which the server accepts silently. It skips streams that copy or
// rename messages, since those can have any subject. Only Check calls it, so that a change to the stream does not stop the
// source from reading its other filters.
func (c sourceConfig) checkSubjects(ctx context.Context, s *session) error {
	stream := s.stream.CachedInfo().Config
	if stream.Mirror != nil || len(stream.Sources) > 0 || stream.SubjectTransform != nil {
		return nil
	}

	for i, filter := range c.Subjects {
		if !slices.ContainsFunc(stream.Subjects, func(subject string) bool { return overlap(filter, subject) }) {
			return fmt.Errorf("subjects[%d] is %s, which matches none of its subjects %v", i, filter, stream.Subjects)
		}
	}
	return nil
}

// overlap reports whether some subject matches both patterns. "*" stands for one token, and ">" for all the rest.
func overlap(a, b string) bool {
	x, y := strings.Split(a, "."), strings.Split(b, ".")
	for i := range min(len(x), len(y)) {
		if x[i] == ">" || y[i] == ">" {
			return true
		}
		if x[i] != y[i] && x[i] != "*" && y[i] != "*" {
			return false
		}
	}
	return len(x) == len(y)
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

	sourceCtx, stop := context.WithCancelCause(context.Background())
	s := &source{session: opened, config: c, inbox: queue.NewInbox[arrival](sourceCtx), stop: stop}
	if err := s.consume(ctx, sourceCtx, req); err != nil {
		stop(nil)
		defer s.conn.Close()
		return nil, s.describe("read stream "+c.Stream, err)
	}
	return s, nil
}

type source struct {
	*session
	config  sourceConfig
	cursor  *cursor
	stamped bool // a batch has had the cursor's checkpoint
	inbox   queue.Inbox[arrival]
	stop    context.CancelCauseFunc
	pulling sync.WaitGroup
}

type arrival struct {
	meta       *nats.MsgMetadata
	ackSubject string
}

// consume starts a goroutine that fills the inbox until sourceCtx ends.
func (s *source) consume(ctx, sourceCtx context.Context, req *plugin.OpenSourceRequest) (err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	s.conn.SetClosedHandler(func(*nats.Conn) { s.stop(nats.ErrConnectionClosed) })
	if s.cursor, err = newCursor(ctx, s.session, s.config, req); err != nil {
		return err
	}
	consumer, err := s.cursor.consumer(ctx, req.Instance.Key())
	if err != nil {
		return err
	}

	p := puller{s.conn, consumer, s.receive}
	if err := p.checkPermission(ctx); err != nil {
		return err
	}

	s.pulling.Go(func() { s.stop(p.run(sourceCtx)) })
	return nil
}

func (s *source) receive(m *nats.Msg) error {
	meta, err := m.Metadata()
	if err != nil {
		return err
	}

	s.inbox.Put(s.config.eventOf(m, meta), arrival{meta, m.Reply})
	return nil
}

// Read returns the next batch. The first batch holds only the position, so that a later gap is noticed even if the source
// has not read any messages.
func (s *source) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	if !s.stamped {
		s.stamped = true
		batch := &plugin.SourceBatch{}
		return batch, s.cursor.stamp(batch)
	}

	action := "read stream " + s.config.Stream
	records, arrivals, err := s.inbox.Take(ctx, req)
	if len(records) == 0 {
		return nil, s.describe(action, err)
	}
	plugin.SetGauge("lag_messages", float64(arrivals[len(arrivals)-1].meta.NumPending))

	batch := &plugin.SourceBatch{Records: records}
	if s.config.Consumer == "" {
		if err := s.cursor.advance(ctx, arrivals); err != nil {
			return nil, s.describe(action, err)
		}
		return batch, s.cursor.stamp(batch)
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
	s.conn.Close()
	s.pulling.Wait()
	return nil
}
