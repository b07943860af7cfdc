package queue

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/plugin"
)

// Message is an event on its way to a queue.
type Message struct {
	// DedupID is the same in every attempt. It is not the event's id, which is unique only within the event's source
	// and the channel's dedup window, and which a replay job sends again on purpose.
	DedupID  string
	OrderKey string
	Body     []byte // a structured CloudEvent
	Result   *plugin.Result
}

// Sender delivers a batch in several requests.
type Sender struct {
	Key string // the instance's key

	// MaxMessages and MaxBytes limit the size of a request. A message larger than MaxBytes is sent on its own.
	MaxMessages, MaxBytes int

	// Concurrency limits the number of in-flight requests for an unordered batch.
	Concurrency int
	// Send makes one request, and sets the Result of each message that is delivered or poison. Its error applies to
	// the other messages. After an error, no more requests begin.
	Send func(ctx context.Context, messages []*Message) error
}

// Deliver returns one result for each delivery. It is safe for concurrent use.
func (s Sender) Deliver(ctx context.Context, batch *plugin.SinkBatch) []*plugin.Result {
	if batch.Ordered {
		// A queue can reject one message and take the next, so each message waits for the response to the one before.
		s.MaxMessages, s.Concurrency = 1, 1
	}

	if deadline, ok := ctx.Deadline(); ok {
		// Stop early enough for partial results to reach the node. Otherwise a slow batch would be retried from the start
		// forever.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)*4/5)
		defer cancel()
	}

	messages := s.encode(batch)
	sendable := messages
	if i := slices.IndexFunc(messages, failed); i >= 0 && batch.Parks {
		sendable = messages[:i]
	}

	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(s.Concurrency)
	for _, request := range s.split(sendable) {
		group.Go(func() error {
			if err := groupCtx.Err(); err != nil {
				return err
			}

			// Use ctx rather than groupCtx, because cancelling a request in flight would cause duplicates.
			err := s.send(ctx, request)
			if err == nil && batch.Parks && slices.ContainsFunc(request, failed) {
				return errHeldBack
			}
			return err
		})
	}
	err := cmp.Or(group.Wait(), errHeldBack)

	results := make([]*plugin.Result, len(messages))
	for i, m := range messages {
		results[i] = m.Result
		if m.Result == nil {
			results[i] = plugin.Failed(plugin.ClassOf(err), err)
		}
	}
	return results
}

// errHeldBack fails the messages behind poison that stays pending.
var errHeldBack = errors.New("an earlier event was rejected")

func failed(m *Message) bool { return m.Result != nil && m.Result.Status == plugin.StatusFailed }

// send makes one request, and returns an error if any message is left without a result.
func (s Sender) send(ctx context.Context, request []*Message) error {
	err := s.Send(ctx, request)
	for _, m := range request {
		if m.Result == nil {
			return cmp.Or(err, errors.New("the server's response leaves out a message"))
		}
	}
	return err
}

func (s Sender) encode(batch *plugin.SinkBatch) []*Message {
	messages := make([]*Message, len(batch.Deliveries))
	for i, d := range batch.Deliveries {
		id := sha256.Sum256(fmt.Appendf(nil, "%s/%s/%d", s.Key, batch.Job, d.Seq))
		body, err := d.Event.AppendJSON(nil)
		messages[i] = &Message{DedupID: hex.EncodeToString(id[:16]), OrderKey: d.Event.OrderKey(), Body: body}
		if err != nil {
			messages[i].Result = plugin.Failed(plugin.ClassPoison, err)
		}
	}
	return messages
}

// split groups the messages that have no result yet into requests that respect the size limits.
func (s Sender) split(messages []*Message) (requests [][]*Message) {
	last, size := -1, 0
	for _, m := range messages {
		if m.Result != nil {
			continue
		}

		if last < 0 || len(requests[last]) == s.MaxMessages || size+len(m.Body) > s.MaxBytes {
			requests = append(requests, nil)
			last++
			size = 0
		}
		requests[last] = append(requests[last], m)
		size += len(m.Body)
	}
	return requests
}
