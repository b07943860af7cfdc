package sqs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

type receiveResult struct {
	Messages []receivedMessage `json:",omitempty" xml:"Message"`
}

type receivedMessage struct {
	MessageID                string `json:"MessageId" xml:"MessageId"`
	ReceiptHandle, MD5OfBody string
	Body                     []byte            `json:"-"` // it may share the data of the event; writeMessages adds it to JSON
	Attributes               attributeMap      `json:",omitempty" xml:"Attribute,omitempty"`
	MD5OfMessageAttributes   string            `json:",omitempty" xml:",omitempty"`
	MessageAttributes        messageAttributes `json:",omitempty" xml:"MessageAttribute,omitempty"`
}

func checkLease(seconds *int) error {
	return within("VisibilityTimeout", seconds, 0, int(spec.MaxLease.Seconds()))
}

func (c *call) receive(ctx context.Context) (any, error) {
	err := cmp.Or(within("MaxNumberOfMessages", c.MaxNumberOfMessages, 1, maxEntries), checkLease(c.VisibilityTimeout),
		within("WaitTimeSeconds", c.WaitTimeSeconds, 0, int(spec.MaxWait.Seconds())))
	if err != nil {
		return nil, err
	}

	limit := *cmp.Or(c.MaxNumberOfMessages, new(1))
	var lease *time.Duration
	if c.VisibilityTimeout != nil {
		lease = new(seconds(c.VisibilityTimeout, 0))
	}
	leased, err := c.engine.Receive(ctx, c.queue, limit, lease, seconds(c.WaitTimeSeconds, c.queue.Wait))

	messages := make([]receivedMessage, len(leased))
	for i := range leased {
		l := &leased[i]
		body, attributes := unpack(l)
		maps.DeleteFunc(attributes, func(name string, _ messageAttribute) bool { return !asked(c.MessageAttributeNames, name) })
		messages[i] = receivedMessage{l.ID, l.Handle, md5Of(body), body, c.systemAttributes(l), attributes.digest(), attributes}
	}
	return receiveResult{messages}, err
}

func (c *call) systemAttributes(l *Leased) attributeMap {
	names := slices.Concat(c.AttributeNames, c.MessageSystemAttributeNames)
	if len(names) == 0 {
		return nil
	}

	extension := func(name string) string {
		value, _ := l.Event.Extension(name)
		return value
	}
	all := attributeMap{
		"ApproximateReceiveCount":          strconv.Itoa(int(l.Receives)),
		"ApproximateFirstReceiveTimestamp": strconv.FormatInt(l.FirstReceived.UnixMilli(), 10),
		"SentTimestamp":                    strconv.FormatInt(l.Sent.UnixMilli(), 10),
		"SenderId":                         cmp.Or(extension(event.ExtensionSender), account),
		"MessageGroupId":                   l.Event.OrderKey(),
		traceAttribute:                     extension(event.ExtensionAWSTrace),
	}
	if c.queue.FIFO() {
		all["SequenceNumber"] = l.Place.sequenceNumber()
		all["MessageDeduplicationId"] = cmp.Or(extension(event.ExtensionDedup), l.ID)
	}
	if from := extension(event.ExtensionFrom); from != "" {
		all["DeadLetterQueueSourceArn"] = c.arn(from)
	}

	maps.DeleteFunc(all, func(name, value string) bool { return value == "" || !asked(names, name) })
	return all
}

func (c *call) acknowledge(ctx context.Context, entries []entry) ([]entryResult, error) {
	return c.settle(ctx, entries, true)
}

func (c *call) changeLease(ctx context.Context, entries []entry) ([]entryResult, error) {
	return c.settle(ctx, entries, false)
}

// settle acknowledges the entries or changes their leases. It treats a missing VisibilityTimeout as 0, because some SDKs
// omit a zero.
func (c *call) settle(ctx context.Context, entries []entry, acknowledge bool) ([]entryResult, error) {
	results := make([]entryResult, len(entries))
	all := make([]Settlement, 0, len(entries))
	var valid []*entryResult
	for i, e := range entries {
		results[i].err = checkLease(e.VisibilityTimeout)
		if e.ReceiptHandle == "" {
			results[i].err = missing("ReceiptHandle")
		}
		if results[i].err == nil {
			all = append(all, Settlement{e.ReceiptHandle, acknowledge, seconds(e.VisibilityTimeout, 0)})
			valid = append(valid, &results[i])
		}
	}

	rejections, err := c.engine.Settle(ctx, c.queue, all)
	for i, rejection := range rejections {
		switch gone := errors.Is(rejection, ErrNotPending); {
		case rejection == nil, gone && acknowledge:
		case errors.Is(rejection, ErrHandle), gone && len(c.Entries) > 0: // clients rely on this oddity of a batch
			valid[i].err = invalidHandle.Errorf("ReceiptHandle: %v", rejection)
		default:
			valid[i].err = InvalidValue.Errorf("ReceiptHandle: %v", rejection)
		}
	}
	return results, err
}
