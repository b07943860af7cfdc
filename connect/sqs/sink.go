package sqs

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"penstock/connect/internal/queue"
	"penstock/plugin"
)

// maxRequestBytes stays within the 1 MiB of a request even if escaping doubles every body.
const maxRequestBytes = 256 << 10

var (
	validGroup = regexp.MustCompile(`^[!-~]{1,128}$`)
	// escaper handles the two characters that JSON allows and SQS does not.
	escaper = strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`)
)

// Sink sends events to a queue, at least once.
type Sink struct{}

type sinkConfig struct {
	settings
	MessageGroup string `json:"message_group"`
}

func parseSink(in *plugin.Instance) (c sinkConfig, err error) {
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if c.MessageGroup != "" && !c.fifo() {
		return c, errors.New("message_group needs a FIFO queue, whose name ends in .fifo")
	}
	return c, c.validate()
}

// Describe declares no exactness even for a FIFO queue, because an outage easily outlasts its five minutes of dedup.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	_, err := parseSink(in)
	return &plugin.Description{Exactness: plugin.ExactnessNone, JoinsBatches: true}, err
}

// Check implements plugin.Checker.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := parseSink(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("configuration", err)}
	}
	return c.check(ctx, "sqs:SendMessage")
}

// Open implements plugin.SinkConnector.
func (Sink) Open(ctx context.Context, in *plugin.Instance) (plugin.Sink, error) {
	c, err := parseSink(in)
	if err != nil {
		return nil, err
	}

	opened, err := c.newClient(ctx)
	if err != nil {
		return nil, err
	}
	return &sink{client: opened, config: c, key: in.Key(), channel: in.Channel}, nil
}

type sink struct {
	plugin.NoSchema
	client
	config       sinkConfig
	key, channel string
}

func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	sender := queue.Sender{
		Key:         s.key,
		MaxMessages: maxEntries,
		MaxBytes:    maxRequestBytes,
		Concurrency: maxRequests,
		Send:        s.send,
	}
	return sender.Deliver(ctx, batch), nil
}

func (s *sink) entryOf(m *queue.Message) types.SendMessageBatchRequestEntry {
	entry := types.SendMessageBatchRequestEntry{Id: &m.DedupID, MessageBody: new(escaper.Replace(string(m.Body)))}
	if s.config.fifo() {
		group := cmp.Or(s.config.MessageGroup, m.OrderKey, s.channel)
		if !validGroup.MatchString(group) {
			group = fmt.Sprintf("%x", sha256.Sum256([]byte(group)))
		}
		entry.MessageGroupId = &group
		entry.MessageDeduplicationId = &m.DedupID
	}
	return entry
}

// send sends the messages in one request. It checks the result of each entry, because SQS returns 200 even if it rejects
// all of them.
func (s *sink) send(ctx context.Context, messages []*queue.Message) error {
	in := &sdk.SendMessageBatchInput{QueueUrl: &s.url}
	for _, m := range messages {
		in.Entries = append(in.Entries, s.entryOf(m))
	}

	out, err := s.api.SendMessageBatch(ctx, in)
	if _, tooLong := errors.AsType[*types.BatchRequestTooLong](err); tooLong {
		if len(messages) == 1 {
			messages[0].Result = plugin.Failed(plugin.ClassPoison, s.describe("send to", err))
			return nil
		}

		// The server's limit is lower than Amazon's, so split the request.
		if err := s.send(ctx, messages[:len(messages)/2]); err != nil {
			return err
		}
		return s.send(ctx, messages[len(messages)/2:])
	}
	if err != nil {
		return s.describe("send to", err)
	}

	results := map[string]*plugin.Result{}
	for _, entry := range out.Successful {
		results[aws.ToString(entry.Id)] = plugin.Delivered()
	}
	for _, entry := range out.Failed {
		switch aws.ToString(entry.Code) {
		case "InvalidMessageContents", "InvalidParameterValue":
			results[aws.ToString(entry.Id)] = plugin.Failed(plugin.ClassPoison, entryError(entry))
		default:
			err = s.describe("send to", entryError(entry))
		}
	}

	for _, m := range messages {
		m.Result = results[m.DedupID]
	}
	return err
}

func (s *sink) Close() error { return nil }
