package sqs

import (
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"golang.org/x/sync/errgroup"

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
	Type        string          `json:"type"`
	ContentType string          `json:"content_type"`
	Attributes  bool            `json:"attributes"`
	Receivers   int             `json:"receivers"`
	WaitTime    config.Duration `json:"wait_time"`
}

func parseSource(in *plugin.Instance) (sourceConfig, error) {
	c := sourceConfig{Type: "sqs.message", ContentType: "application/json", Receivers: 4, WaitTime: config.Duration(maxWaitTime)}
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.Receivers < 1 || c.Receivers > maxReceivers {
		return c, fmt.Errorf("receivers must be from 1 to %d", maxReceivers)
	}
	if wait := time.Duration(c.WaitTime); wait < time.Second || wait > maxWaitTime {
		return c, fmt.Errorf("wait_time must be from 1s to %s", maxWaitTime)
	}
	return c, c.validate()
}

// eventOf leaves validation to the node, which keeps an unusable message as poison.
func (c sourceConfig) eventOf(m types.Message) *plugin.Event {
	attributes := url.Values{}
	for name, a := range m.MessageAttributes {
		attributes.Set(name, cmp.Or(aws.ToString(a.StringValue), base64.StdEncoding.EncodeToString(a.BinaryValue)))
	}
	e := &plugin.Event{
		Id: aws.ToString(m.MessageId), Source: c.QueueURL,
		Type: cmp.Or(attributes.Get("ce-type"), c.Type), DataSchema: attributes.Get("ce-dataschema"),
		DataContentType: cmp.Or(attributes.Get("Content-Type"), c.ContentType), Data: []byte(aws.ToString(m.Body)),
	}
	if ms, err := strconv.ParseInt(m.Attributes["SentTimestamp"], 10, 64); err == nil {
		e.Time = time.UnixMilli(ms).UTC().Format(time.RFC3339Nano)
	}
	if group := m.Attributes["MessageGroupId"]; group != "" {
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: "partitionkey", Value: group})
	}
	if c.Attributes && len(attributes) > 0 {
		e.Extensions = append(e.Extensions, &plugin.Extension{Name: "sqsattributes", Value: attributes.Encode()})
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
	return c.check(ctx)
}

// Cleanup does nothing, because the source creates nothing upstream.
func (Source) Cleanup(context.Context, *plugin.Instance) error { return nil }

// Open needs no checkpoint, because the queue keeps every message that is not deleted.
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
	if err := s.measureLag(ctx); err != nil {
		return nil, err
	}
	life, stop := context.WithCancelCause(context.Background())
	s.inbox, s.stop = queue.NewInbox[string](life), stop
	s.running.Go(func() { s.watchLag(life) })
	for range c.Receivers {
		s.running.Go(func() {
			for life.Err() == nil {
				if err := s.receive(life); err != nil {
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
}

func (s *source) measureLag(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lagInterval)
	defer cancel()
	n, err := s.length(ctx)
	if err == nil {
		plugin.SetGauge("lag_messages", n)
	}
	return err
}

func (s *source) watchLag(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(lagInterval):
			_ = s.measureLag(ctx) // the receivers report an outage
		}
	}
}

func (s *source) receive(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	out, err := s.api.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{
		QueueUrl: &s.url, MaxNumberOfMessages: maxEntries, WaitTimeSeconds: int32(time.Duration(s.config.WaitTime).Seconds()),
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
		// A message whose handle has expired comes again with a new one.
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
