package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// pullWait is the time for which the server keeps a request for messages.
	pullWait = 5 * time.Second

	// A request asks for pullBytes, and grows up to maxPullBytes only if a message does not fit.
	pullBytes    = 2 << 20
	maxPullBytes = 256 << 20

	// pullMessages is high enough that the byte limit is reached first.
	pullMessages = 1_000_000
)

// puller requests messages from a consumer. It replaces the library's loop, which mistakes a stored message with a Status
// header and no payload for a server status, and gets stuck on it. The puller tells them apart by the reply subject, which
// only stored messages have.
type puller struct {
	conn     *nats.Conn
	consumer jetstream.Consumer
	handle   func(*nats.Msg) error
}

// subject returns the subject of the consumer's requests for messages.
func (p puller) subject() string {
	info := p.consumer.CachedInfo()
	return fmt.Sprintf("%sCONSUMER.MSG.NEXT.%s.%s", jetstream.DefaultAPIPrefix, info.Stream, info.Name)
}

// checkPermission fails if the user may not pull, so that such a source never counts as running. It takes no message,
// because the server ignores a request without a reply subject. A violation arrives before the response to the flush.
func (p puller) checkPermission(ctx context.Context) error {
	if err := p.conn.Publish(p.subject(), nil); err != nil {
		return err
	}
	if err := p.conn.FlushWithContext(ctx); err != nil {
		return err
	}

	if errors.Is(p.conn.LastError(), nats.ErrPermissionViolation) {
		return errors.New("the user may not request messages") // describe adds the subject
	}
	return nil
}

// run pulls messages until ctx ends or an error occurs.
func (p puller) run(ctx context.Context) error {
	responses := make(chan *nats.Msg)
	inbox := p.conn.NewInbox()
	subscription, err := p.conn.Subscribe(inbox, func(m *nats.Msg) {
		select {
		case responses <- m:
		case <-ctx.Done():
		}
	})
	if err == nil {
		err = subscription.SetPendingLimits(-1, -1) // the request is the limit
	}

	info := p.consumer.CachedInfo()
	messages := capAt(info.Config.MaxRequestBatch, pullMessages)
	wait := capAt(info.Config.MaxRequestExpires, pullWait)
	maxBytes := capAt(info.Config.MaxRequestMaxBytes, maxPullBytes)

	for bytes := min(pullBytes, maxBytes); err == nil; {
		request := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d}`, messages, bytes, wait)
		if err = p.conn.PublishRequest(p.subject(), inbox, request); err != nil {
			break
		}

		if err = p.receive(ctx, responses, bytes); errors.Is(err, errDoesNotFit) && bytes < maxBytes {
			bytes, err = min(2*bytes, maxBytes), nil
		}
	}
	return err
}

// capAt caps wanted at the server's limit, where 0 means unlimited.
func capAt[T int | time.Duration](limit, wanted T) T { return min(cmp.Or(limit, wanted), wanted) }

var errDoesNotFit = errors.New("the next message is larger than the consumer's max_bytes, or than 256 MiB")

// receive handles the responses to one request.
func (p puller) receive(ctx context.Context, responses <-chan *nats.Msg, asked int) error {
	silence := time.NewTimer(pullWait + requestTimeout)
	defer silence.Stop()

	// Count the bytes, because the server sends no status when the messages fill the request exactly.
	for left := asked; left > 0; silence.Reset(pullWait + requestTimeout) {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-silence.C:
			// The server ends every request after pullWait, unless it has lost or forbidden the request.
			return errors.New("the server does not respond to a request for messages")
		case m := <-responses:
			if m.Reply == "" {
				return endOfRequest(m.Header, left == asked)
			}
			if err := p.handle(m); err != nil {
				return err
			}
			left -= m.Size()
		}
	}
	return nil
}

// endOfRequest interprets the status that ends a pull request. empty is true if the request returned no messages.
func endOfRequest(report nats.Header, empty bool) error {
	status, description := report.Get("Status"), report.Get("Description")
	switch full := strings.Contains(description, "Exceeds MaxBytes"); {
	case full && empty:
		return errDoesNotFit
	case full || status == "408" || description == "Batch Completed":
		return nil
	}
	return fmt.Errorf("the consumer responded with %s %s", status, description)
}
