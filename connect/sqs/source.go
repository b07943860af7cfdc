package sqs

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"golang.org/x/sync/errgroup"

	"penstock/connect/internal/binding"
	"penstock/connect/internal/config"
	"penstock/connect/internal/queue"
	"penstock/plugin"
)

const (
	maxReceivers = 16
	maxWaitTime  = 20 * time.Second // the limit of SQS for a long poll
	pollTimeout  = maxWaitTime + 10*time.Second
	lagInterval  = 15 * time.Second
)

// Source receives messages, and deletes them once they are committed. The channel's dedup drops redeliveries.
type Source struct{}

type sourceConfig struct {
	settings
	binding.Settings
	Attributes bool            `json:"attributes"`
	Receivers  int             `json:"receivers"`
	WaitTime   config.Duration `json:"wait_time"`
}

func parseSource(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{
		Settings:  binding.Settings{Type: "sqs.message"},
		Receivers: 4,
		WaitTime:  config.Duration(maxWaitTime),
	}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}

	if c.Receivers < 1 || c.Receivers > maxReceivers {
		return c, fmt.Errorf("receivers must be from 1 to %d", maxReceivers)
	}
	if wait := time.Duration(c.WaitTime); wait < time.Second || wait > maxWaitTime {
		return c, fmt.Errorf("wait_time must be from 1s to %s", maxWaitTime)
	}
	return c, errors.Join(c.validate(), c.Settings.Validate())
}

// eventOf converts a message to an event. It leaves validation to the node, which stores an unusable message as poison.
func (c sourceConfig) eventOf(m types.Message) *plugin.Event {
	attributes := url.Values{}
	message := binding.Message{Data: append([]byte{}, aws.ToString(m.Body)...)}
	for _, name := range slices.Sorted(maps.Keys(m.MessageAttributes)) {
		a := m.MessageAttributes[name]
		value := cmp.Or(aws.ToString(a.StringValue), base64.StdEncoding.EncodeToString(a.BinaryValue))
		attributes.Set(name, value)

		if attribute, ok := strings.CutPrefix(strings.ToLower(name), "ce-"); ok {
			message.Attributes = append(message.Attributes, &plugin.Extension{Name: attribute, Value: value})
		} else if strings.EqualFold(name, "Content-Type") {
			message.ContentType = value
		}
	}

	e := &plugin.Event{Id: aws.ToString(m.MessageId), Source: c.QueueURL}
	if ms, err := strconv.ParseInt(m.Attributes["SentTimestamp"], 10, 64); err == nil {
		e.Time = time.UnixMilli(ms).UTC().Format(time.RFC3339Nano)
	}

	message, _, _ = c.Unwrap(message)
	c.Fill(e, message)

	if group := m.Attributes["MessageGroupId"]; group != "" {
		binding.Set(e, "partitionkey", group)
	}
	if c.Attributes && len(attributes) > 0 {
		binding.Set(e, "sqsattributes", attributes.Encode())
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
	return c.check(ctx, "sqs:ReceiveMessage and sqs:DeleteMessage")
}

// Cleanup does nothing, because the source creates nothing upstream.
func (Source) Cleanup(context.Context, *plugin.Instance) error { return nil }

// checkpoint identifies the queue. It has no position, because the queue keeps every message that is not deleted.
type checkpoint struct {
	URL     string `json:"queue_url"`
	Created string `json:"created"`
}

// Open starts the receivers. It reports a gap if the queue was recreated since the checkpoint.
func (Source) Open(ctx context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	c, err := parseSource(req.Instance)
	if err != nil {
		return nil, err
	}

	opened, err := c.newClient(ctx)
	if err != nil {
		return nil, err
	}

	s := &source{client: opened, config: c}
	if len(req.Checkpoint) > 0 && !req.SkipGap {
		if err := json.Unmarshal(req.Checkpoint, &s.queue); err != nil {
			return nil, fmt.Errorf("decode the checkpoint: %w", err)
		}
	}

	if err := s.checkQueue(ctx); err != nil {
		return nil, err
	}
	if s.firstBatch, err = json.Marshal(s.queue); err != nil {
		return nil, err
	}

	sourceCtx, stop := context.WithCancelCause(context.Background())
	s.inbox = queue.NewInbox[string](sourceCtx)
	s.stop = stop
	s.running.Go(func() { s.watch(sourceCtx) })
	for range c.Receivers {
		s.running.Go(func() {
			for sourceCtx.Err() == nil {
				if err := s.receive(sourceCtx); err != nil {
					stop(err)
				}
			}
		})
	}
	return s, nil
}

type source struct {
	client
	config  sourceConfig
	inbox   queue.Inbox[string] // with receipt handles
	stop    context.CancelCauseFunc
	running sync.WaitGroup

	queue      checkpoint // only used by checkQueue
	firstBatch []byte     // the checkpoint for the first batch; nil once Read has returned it
}

// checkQueue updates the lag gauge, and reports a gap if the queue has been recreated.
func (s *source) checkQueue(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lagInterval)
	defer cancel()

	current, err := s.inspect(ctx)
	if err != nil {
		return err
	}

	if s.queue.URL == s.url && s.queue.Created != current.created {
		return plugin.Gap(fmt.Errorf("queue %s was created again, so the messages that the old one still had are missing: "+
			"its CreatedTimestamp is %s, not %s", s.url, current.created, s.queue.Created))
	}

	s.queue = checkpoint{s.url, current.created}
	plugin.SetGauge("lag_messages", current.length)
	return nil
}

func (s *source) watch(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(lagInterval):
			// Ignore other errors, because the receivers report outages.
			if err := s.checkQueue(ctx); plugin.IsGap(err) {
				s.stop(err)
			}
		}
	}
}

func (s *source) receive(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	out, err := s.api.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{
		QueueUrl:                    &s.url,
		MaxNumberOfMessages:         maxEntries,
		WaitTimeSeconds:             int32(time.Duration(s.config.WaitTime).Seconds()),
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
	})
	if err != nil {
		return s.describe("receive from", err)
	}

	for _, m := range out.Messages {
		s.inbox.Put(s.config.eventOf(m), aws.ToString(m.ReceiptHandle))
	}
	return nil
}

func (s *source) Read(ctx context.Context, req *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	if first := s.firstBatch; first != nil {
		s.firstBatch = nil
		return &plugin.SourceBatch{Checkpoint: first}, nil
	}

	records, handles, err := s.inbox.Take(ctx, req)
	if len(records) == 0 {
		return nil, err
	}
	return &plugin.SourceBatch{Records: records, Receipt: queue.Receipt(handles)}, nil
}

func (s *source) Ack(ctx context.Context, req *plugin.AckRequest) error {
	var running errgroup.Group
	running.SetLimit(maxRequests)
	for handles := range slices.Chunk(queue.Handles(req.Receipt), maxEntries) {
		running.Go(func() error { return s.delete(ctx, handles) })
	}
	return running.Wait()
}

func (s *source) delete(ctx context.Context, handles []string) error {
	in := &sdk.DeleteMessageBatchInput{QueueUrl: &s.url}
	for i, handle := range handles {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: &handle})
	}

	out, err := s.api.DeleteMessageBatch(ctx, in)
	if err != nil {
		return s.describe("delete from", err)
	}

	for _, entry := range out.Failed {
		// An expired handle is harmless, because the message is redelivered with a new one.
		if aws.ToString(entry.Code) != "ReceiptHandleIsInvalid" {
			return s.describe("delete from", entryError(entry))
		}
	}
	return nil
}

func (s *source) Close() error {
	s.stop(nil)
	s.running.Wait()
	return nil
}
