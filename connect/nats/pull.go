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
	// The bytes of a request. They grow only for a larger message.
	pullBytes    = 2 << 20
	maxPullBytes = 256 << 20
	// pullMessages is so high that the bytes end a request.
	pullMessages = 1_000_000
)

// puller asks a consumer for messages. The library's own loop takes a stored message without a payload and with the
// header Status for a report of the server, and would stop at it for good. Only a stored message has a reply subject.
type puller struct {
	conn     *nats.Conn
	consumer jetstream.Consumer
	handle   func(*nats.Msg) error
}

// run returns the reason for its end.
func (p puller) run(ctx context.Context) error {
	responses, inbox := make(chan *nats.Msg), p.conn.NewInbox()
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
	subject := fmt.Sprintf("%sCONSUMER.MSG.NEXT.%s.%s", jetstream.DefaultAPIPrefix, info.Stream, info.Name)
	messages, wait := within(info.Config.MaxRequestBatch, pullMessages), within(info.Config.MaxRequestExpires, pullWait)
	maxBytes := within(info.Config.MaxRequestMaxBytes, maxPullBytes)
	for bytes := min(pullBytes, maxBytes); err == nil; {
		request := fmt.Appendf(nil, `{"batch":%d,"max_bytes":%d,"expires":%d}`, messages, bytes, wait)
		if err = p.conn.PublishRequest(subject, inbox, request); err != nil {
			break
		}
		if err = p.receive(ctx, responses, bytes); errors.Is(err, errDoesNotFit) && bytes < maxBytes {
			bytes, err = min(2*bytes, maxBytes), nil
		}
	}
	return err
}

// within returns wanted, or the server's limit if that is lower. A limit of 0 is none.
func within[T int | time.Duration](limit, wanted T) T { return min(cmp.Or(limit, wanted), wanted) }

var errDoesNotFit = errors.New("the next message is larger than the consumer's max_bytes, or than 256 MiB")

// receive handles the responses to one request.
func (p puller) receive(ctx context.Context, responses <-chan *nats.Msg, asked int) error {
	silence := time.NewTimer(pullWait + requestTimeout)
	defer silence.Stop()
	for left := asked; left > 0; silence.Reset(pullWait + requestTimeout) { // the server does not report an exact fit
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-silence.C:
			_, err := p.consumer.Info(ctx) // ctx has no deadline, so the library sets one
			return err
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
