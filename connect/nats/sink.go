package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"penstock/connect/internal/binding"
	"penstock/connect/internal/config"
	"penstock/connect/internal/queue"
	"penstock/plugin"
)

// errTooLarge is the server's response to a message above the stream's max_msg_size.
var errTooLarge = &jetstream.APIError{ErrorCode: 10054}

// Sink publishes events to a stream, which drops duplicates within its duplicate window.
type Sink struct{}

type sinkConfig struct {
	settings
	Subject         string          `json:"subject"`
	DuplicateWindow config.Duration `json:"duplicate_window"`
}

func parseSink(in *plugin.Instance) (sinkConfig, error) {
	c := sinkConfig{DuplicateWindow: config.Duration(2 * time.Minute)} // the server's default
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.Subject == "" || strings.ContainsAny(c.Subject, "*> \t\r\n") {
		return c, errors.New("subject is required, without wildcards or spaces")
	}
	return c, c.validate()
}

// check verifies that the stream accepts, stores and confirms messages on the sink's subject, and deduplicates them for long
// enough.
func (c sinkConfig) check(ctx context.Context, s *session) error {
	stream := s.stream.CachedInfo().Config
	if want := time.Duration(c.DuplicateWindow); stream.Duplicates < want {
		return fmt.Errorf("its duplicate_window is %s, but the sink relies on %s: run nats stream edit --dupe-window", stream.Duplicates, want)
	}
	if stream.Sealed {
		return errors.New("it is sealed, so it takes no message")
	}
	if stream.NoAck {
		return errors.New("it has no_ack, so it confirms no message")
	}

	name, err := s.js.StreamNameBySubject(ctx, c.Subject)
	if errors.Is(err, jetstream.ErrStreamNotFound) || (err == nil && name != c.Stream) {
		return fmt.Errorf("its subjects %v do not include %s", stream.Subjects, c.Subject)
	}
	if err != nil || stream.Retention != jetstream.InterestPolicy {
		return err
	}
	return c.checkInterest(ctx, s)
}

// checkInterest verifies that a consumer wants the sink's subject. Otherwise a stream with interest retention would confirm
// each message without storing it.
func (c sinkConfig) checkInterest(ctx context.Context, s *session) error {
	// Filters apply to the transformed subject, which we don't know, so any consumer has to do.
	transforms := s.stream.CachedInfo().Config.SubjectTransform != nil
	wantsSubject := func(filter string) bool { return transforms || overlap(filter, c.Subject) }

	interested := false
	consumers := s.stream.ListConsumers(ctx)
	for consumer := range consumers.Info() {
		filters := consumer.Config.FilterSubjects
		if len(filters) == 0 {
			filters = []string{cmp.Or(consumer.Config.FilterSubject, ">")}
		}
		interested = interested || slices.ContainsFunc(filters, wantsSubject)
	}
	if err := consumers.Err(); err != nil {
		return fmt.Errorf("list its consumers: %w", err)
	}

	if !interested {
		return fmt.Errorf("it has interest retention and no consumer for %s, so it would discard every message: create a durable consumer", c.Subject)
	}
	return nil
}

// Describe implements plugin.Checker.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	c, err := parseSink(in)
	return &plugin.Description{
		Exactness:     plugin.ExactnessDedup,
		DedupWindowMs: uint64(time.Duration(c.DuplicateWindow).Milliseconds()),
		JoinsBatches:  true,
	}, err
}

// Check implements plugin.Checker.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := parseSink(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}

	var outdated, forgetful error
	check := func(ctx context.Context, s *session) error {
		outdated = checkVersion(s.conn.ConnectedServerVersion(), s.stream.CachedInfo().Config.Replicas)
		forgetful = checkKeepsIDs(s.stream.CachedInfo().Config)
		return c.check(ctx, s)
	}

	findings := c.try(ctx, check, "permission to publish", "subscribers would get the message")
	if outdated != nil {
		findings = append(findings, plugin.Warning("server version", outdated))
	}
	if forgetful != nil {
		findings = append(findings, plugin.Warning("duplicates", forgetful))
	}
	return findings
}

// checkKeepsIDs reports a stream that can lose a message within its duplicate window. A server that restarts remembers only the
// ids of the messages that the stream still has. max_age is no risk, because the server keeps the window within it.
func checkKeepsIDs(stream jetstream.StreamConfig) error {
	var cause string
	switch {
	case stream.Retention == jetstream.WorkQueuePolicy:
		cause = "a work queue removes each acknowledged message"
	case stream.Retention == jetstream.InterestPolicy:
		cause = "a stream with interest retention removes each acknowledged message"
	case stream.Storage == jetstream.MemoryStorage:
		cause = "a stream with memory storage can lose its messages"
	case stream.MaxMsgsPerSubject > 0 && !stream.DiscardNewPerSubject:
		cause = "max_msgs_per_subject removes older messages"
	case (stream.MaxMsgs > 0 || stream.MaxBytes > 0) && stream.Discard == jetstream.DiscardOld:
		cause = "max_msgs or max_bytes removes older messages"
	default:
		return nil
	}

	return fmt.Errorf("delivery is at least once, not exactly once: %s, and NATS forgets the ids of such messages in a restart, "+
		"so a retry can store an event twice; let the consumers drop duplicates by the event's id", cause)
}

// checkVersion reports a server that is too old for a stream with that many replicas. A version that it can't parse passes.
func checkVersion(version string, replicas int) error {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	tooOld := err == nil && major == 2 && minor < 11
	if !tooOld || replicas <= 1 {
		return nil
	}

	return fmt.Errorf("a replicated stream needs NATS 2.11 or later, because %s can reject the retries of a message "+
		"until the duplicate window has passed", version)
}

// Open connects to NATS and returns the sink. It fails if the stream is unsuitable, for example if its duplicate window is
// shorter than the declared one.
func (Sink) Open(ctx context.Context, in *plugin.Instance) (plugin.Sink, error) {
	c, err := parseSink(in)
	if err != nil {
		return nil, err
	}

	opened, err := c.connect(ctx, c.check)
	if err != nil {
		return nil, err
	}
	return &sink{config: c, key: in.Key(), session: opened}, nil
}

type sink struct {
	plugin.NoSchema
	config sinkConfig
	key    string

	mu      sync.Mutex
	session *session
	retired *session // the one before, which running attempts may still use
}

// connected returns the current session, and reconnects first if it is closed.
func (s *sink) connected(ctx context.Context) (*session, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	if s.session.conn.IsClosed() {
		opened, err := s.config.connect(ctx, s.config.check)
		if err != nil {
			return nil, err
		}
		s.session = opened
	}
	return s.session, nil
}

// refresh returns a session with the server's present max_payload, which a client learns only when it connects.
func (s *sink) refresh(ctx context.Context) (*session, error) {
	opened, err := s.config.connect(ctx, s.config.check)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if opened.conn.MaxPayload() == s.session.conn.MaxPayload() {
		opened.conn.Close()
		return s.session, nil
	}

	if s.retired != nil {
		s.retired.conn.Close()
	}
	s.retired, s.session = s.session, opened
	return opened, nil
}

func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	current, err := s.connected(ctx)
	if err != nil {
		return nil, err
	}

	refreshed := sync.OnceValues(func() (*session, error) { return s.refresh(ctx) })
	send := func(ctx context.Context, messages []*queue.Message) error {
		m := messages[0]
		if err := s.publish(ctx, current, m); !errors.Is(err, nats.ErrMaxPayload) {
			return err
		}

		fresh, err := refreshed()
		if err == nil {
			err = s.publish(ctx, fresh, m)
		}
		if errors.Is(err, nats.ErrMaxPayload) {
			m.Result = plugin.Failed(plugin.ClassPoison, fmt.Errorf("%d bytes: %w", len(m.Body), err))
			err = nil
		}
		return err
	}

	return queue.Sender{Key: s.key, MaxMessages: 1, Concurrency: maxRequests, Send: send}.Deliver(ctx, batch), nil
}

// publish sends one message. Its only timeout is that of the attempt, which an operator can raise for a slow link.
func (s *sink) publish(ctx context.Context, to *session, m *queue.Message) error {
	msg := &nats.Msg{
		Subject: s.config.Subject,
		Data:    m.Body,
		Header:  nats.Header{"Content-Type": {binding.StructuredType}},
	}

	// Nats-Expected-Stream would be stored with the message, and make every other stream reject a copy of it.
	ack, err := to.js.PublishMsg(ctx, msg, jetstream.WithMsgID(m.DedupID))
	switch {
	case errors.Is(err, errTooLarge):
		m.Result = plugin.Failed(plugin.ClassPoison, fmt.Errorf("publish %d bytes: %w", len(m.Body), err))
	case err != nil:
		return to.describe("publish to "+s.config.Subject, err)
	case ack.Stream != s.config.Stream:
		// The next attempt connects again, and so checks the subject before it sends anything else there.
		to.conn.Close()
		return fmt.Errorf("publish to %s: the subject now belongs to stream %s instead of %s", s.config.Subject, ack.Stream, s.config.Stream)
	case ack.Sequence == 0:
		// A replicated stream of NATS 2.10 remembers an id even if it has rejected the message or has not stored it yet.
		return fmt.Errorf("publish to %s: the server calls the message a duplicate, but has not stored it; if the stream was full, "+
			"that lasts until its duplicate window has passed: upgrade to NATS 2.11 or later", s.config.Subject)
	case ack.Duplicate:
		m.Result = plugin.AlreadyThere()
	default:
		m.Result = plugin.Delivered()
	}
	return nil
}

func (s *sink) Close() error {
	if s.retired != nil {
		s.retired.conn.Close()
	}
	s.session.conn.Close()
	return nil
}
