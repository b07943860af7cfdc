package sqs

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"penstock/event"
	"penstock/internal/spec"
)

const (
	maxMessageBytes = 1 << 20 // also of a batch
	maxTokenBytes   = 128     // of a group and of a deduplication id
	traceAttribute  = "AWSTraceHeader"
)

func (e *entry) size() int { return len(e.MessageBody) + e.MessageAttributes.size() }

// send commits the valid entries in one request.
func (c *call) send(ctx context.Context, entries []entry) ([]entryResult, error) {
	var (
		results  []entryResult
		valid    []*entryResult
		batchErr error
	)
	sent, err := c.engine.Send(ctx, c.queue, func(q Queue) (events []event.Event, malformed int) {
		c.queue = q

		// Even if the whole batch is wrong, the engine checks the caller's role, and charges its quota for the messages.
		if batchErr = c.checkFIFOBatch(entries); batchErr != nil {
			return nil, len(entries)
		}

		results = make([]entryResult, len(entries))
		events, valid = c.convert(entries, results)
		return events, len(entries) - len(events)
	})
	if err := cmp.Or(err, batchErr); err != nil {
		return nil, err
	}

	for i, s := range sent {
		valid[i].MessageID = s.ID
		valid[i].err = s.Rejection
		if c.queue.FIFO() {
			valid[i].SequenceNumber = s.Place.sequenceNumber()
		}
	}
	return results, nil
}

// convert returns the events of the valid entries, and the elements of results that belong to them. The other elements get
// their errors.
func (c *call) convert(entries []entry, results []entryResult) ([]event.Event, []*entryResult) {
	events := make([]event.Event, 0, len(entries))
	var valid []*entryResult
	key := c.engine.IDKey(c.queue)
	for i := range entries {
		m, r := &entries[i], &results[i]
		if r.err = cmp.Or(c.checkContent(m), c.checkOrder(m), c.checkOvertaking(m, entries[:i], results)); r.err != nil {
			continue
		}

		body := []byte(m.MessageBody)
		r.MD5OfMessageBody = md5Of(body)
		r.MD5OfMessageAttributes = m.MessageAttributes.digest()
		r.MD5OfMessageSystemAttributes = m.MessageSystemAttributes.digest()

		e := c.eventOf(m, body)
		c.identify(&e, key, m, r)
		events = append(events, e)
		valid = append(valid, r)
	}

	event.AddTrace(events, c.trace)
	return events, valid
}

// checkFIFOBatch rejects a whole batch if one entry has wrong parameters for a FIFO queue, as SQS does.
func (c *call) checkFIFOBatch(entries []entry) error {
	if !c.queue.FIFO() || c.Action != "SendMessageBatch" {
		return nil
	}
	for i := range entries {
		if err := c.checkOrder(&entries[i]); err != nil {
			return KindOf(err).Errorf("entry %s: %v", entries[i].ID, err)
		}
	}
	return nil
}

// checkOvertaking fails m if an earlier entry of its group has failed. Otherwise a sender that fixes that entry and
// sends it again would reverse the group.
func (c *call) checkOvertaking(m *entry, earlier []entry, results []entryResult) error {
	for i := range earlier {
		if results[i].err != nil && c.queue.Channel.MayShareOrder(earlier[i].MessageGroupID, m.MessageGroupID) {
			return InvalidValue.Errorf("the message would overtake the entry %s, which has failed", earlier[i].ID)
		}
	}
	return nil
}

func (c *call) checkContent(m *entry) error {
	maxSize, _ := strconv.Atoi(c.queue.stored(maximumSize))
	switch at := forbiddenAt(m.MessageBody); {
	case m.MessageBody == "":
		return missing("MessageBody")
	case at >= 0:
		return invalidContents.Errorf("MessageBody: byte %d is %s", at, forbiddenText)
	case m.size() > maxSize:
		return InvalidValue.Errorf("MessageBody: %d bytes with the attributes, more than the queue's limit of %d", m.size(), maxSize)
	}

	for name, a := range m.MessageSystemAttributes {
		if name != traceAttribute || a.DataType != "String" || a.problem(name) != "" || !event.FitsAttribute(a.StringValue) {
			return InvalidValue.Errorf("MessageSystemAttributes[%.256q]: want only %s, a printable String of at most %d bytes",
				name, traceAttribute, event.MaxAttributeBytes)
		}
	}
	return m.MessageAttributes.check()
}

// checkOrder checks the parameters that depend on the sort of queue.
func (c *call) checkOrder(m *entry) error {
	switch fifo := c.queue.FIFO(); {
	case fifo && m.MessageGroupID == "":
		return missing("MessageGroupId")
	case fifo && m.MessageDeduplicationID == "" && c.queue.stored(contentBased) != "true":
		return InvalidValue.Errorf("MessageDeduplicationId: is required, because the queue has no ContentBasedDeduplication")
	case !fifo && m.MessageDeduplicationID != "":
		return InvalidValue.Errorf("MessageDeduplicationId: only a FIFO queue takes one")
	case c.queue.Channel.Order != spec.OrderNone && m.DelaySeconds != nil && *m.DelaySeconds != 0:
		return InvalidValue.Errorf("DelaySeconds: a queue that keeps order has one delay for all messages")
	}
	return cmp.Or(checkToken("MessageGroupId", m.MessageGroupID), checkToken("MessageDeduplicationId", m.MessageDeduplicationID),
		within("DelaySeconds", m.DelaySeconds, 0, int(spec.MaxSQSDelay.Seconds())))
}

func checkToken(parameter, value string) error {
	if len(value) > maxTokenBytes || strings.ContainsFunc(value, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return InvalidValue.Errorf("%s: %.128q is not 1 to %d letters, digits and punctuation marks", parameter, value, maxTokenBytes)
	}
	return nil
}

// eventOf converts a message to an event. The event is addressed to this queue only, so that a worker's retry does not fire
// the channel's webhooks.
func (c *call) eventOf(m *entry, body []byte) event.Event {
	e := event.Event{Source: c.queue.Channel.Source, Type: c.queue.Channel.Type, Extensions: make([]event.Extension, 0, 3)}
	e.SetServerTime(time.Now())
	e.SetKey(m.MessageGroupID)
	e.SetOwn(event.ExtensionQueue, c.queue.Emitter.Name)
	e.SetOwn(event.ExtensionDelay, strconv.Itoa(wholeSeconds(spec.Duration(seconds(m.DelaySeconds, c.queue.Emitter.Delay)))))
	e.SetOwn(event.ExtensionSender, c.Caller)
	e.SetOwn(event.ExtensionAWSTrace, cmp.Or(m.MessageSystemAttributes[traceAttribute].StringValue, c.awsTrace))
	pack(&e, body, m.MessageAttributes.asSent())
	return e
}

// identify sets the id by which the channel finds duplicates. On a standard queue those are the retries of an SDK after
// an unknown result. The content counts too, so a client that never changes its header loses no other message.
//
// Viewers see the id, so it is a keyed hash. Even a MessageDeduplicationId is often a plain hash of the body.
func (c *call) identify(e *event.Event, key event.IDKey, m *entry, digests *entryResult) {
	switch {
	case c.queue.FIFO():
		id, scope := m.MessageDeduplicationID, ""
		if id == "" {
			id = hashOf([]byte(m.MessageBody))
		}
		if c.queue.stored(dedupScope) == "messageGroup" {
			scope = m.MessageGroupID
		}
		e.SetOwn(event.ExtensionDedup, id)
		e.ID = key.ID("fifo message", []byte(scope), []byte(id))
	case c.invocation != "":
		delay := seconds(m.DelaySeconds, 0).String()
		parts := []string{c.Caller, c.invocation, m.ID, m.MessageGroupID, delay, digests.MD5OfMessageBody, digests.MD5OfMessageAttributes}
		e.ID = key.ID("standard message", []byte(strings.Join(parts, "\n")))
	default:
		e.ID = uuid.NewString()
		e.ServerID = true
	}
}

// seconds returns an optional parameter, or else the queue's value.
func seconds(value *int, otherwise spec.Duration) time.Duration {
	if value == nil {
		return otherwise.Duration()
	}
	return time.Duration(*value) * time.Second
}

func wholeSeconds(d spec.Duration) int { return int((d.Duration() + time.Second - 1) / time.Second) }
