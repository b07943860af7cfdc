package sqs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"penstock/internal/spec"
)

const (
	// These are the deduplication windows. A FIFO queue has the same one as in SQS, while that of a standard queue only has
	// to outlast the retries of an SDK.
	fifoWindow     = spec.Duration(5 * time.Minute)
	standardWindow = spec.Duration(2 * time.Minute)

	maxTags     = 50
	maxTagKey   = 128
	maxTagValue = 256
)

// ChannelOf returns the name of the channel that CreateQueue makes. It is the queue's own name if a channel can have
// that. Otherwise it is the name in lower case, with a hash that keeps "Jobs" and "JOBS" apart.
func ChannelOf(queue string) string {
	if spec.ValidName(queue) {
		return queue
	}

	prefix := strings.ToLower(queue[:min(len(queue), spec.MaxNameBytes-9)])
	return strings.TrimLeft(prefix+"-"+hashOf([]byte(queue))[:8], "-_.")
}

// newQueue returns a queue with the defaults of SQS.
func newQueue(name string) Queue {
	e := spec.NewQueue("queue", name)
	e.Retry.MaxAttempts = 0
	e.Queue.Body = spec.BodyData

	c := &spec.Channel{
		Name:      ChannelOf(name),
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Dedup:     spec.Dedup{Window: standardWindow},
	}

	if e.Queue.FIFO() {
		e.Queue.PerKey = spec.MaxReceive
		c.Order = spec.OrderKey
		c.OnMissingKey = spec.MissingKeyReject
		c.OnKeyFailure = "skip" // an SQS client has no call that would free a parked group
		c.Dedup = spec.Dedup{Window: fifoWindow, OnFull: spec.OnFullReject}
	}
	return Queue{Queue: e.Queue, Emitter: &e, Channel: c}
}

// draft returns a copy that may be changed. Its channel has only this emitter.
func (q Queue) draft() Queue {
	own := cmp.Or(q.SQS, &spec.QueueSQS{})
	sqs := &spec.QueueSQS{Attributes: map[string]string{}, Tags: map[string]string{}}
	maps.Copy(sqs.Attributes, own.Attributes)
	maps.Copy(sqs.Tags, own.Tags)

	q.Channel = new(*q.Channel)
	q.Queue = new(*q.Queue)
	q.Channel.Emitters = []spec.Emitter{*q.Emitter}
	q.Emitter = &q.Channel.Emitters[0]
	q.Emitter.Queue = q.Queue
	q.SQS = sqs
	return q
}

type urlResult struct {
	URL string `json:"QueueUrl" xml:"QueueUrl"`
}

func (c *call) find(ctx context.Context) (any, error) {
	return urlResult{c.url(c.QueueName)}, c.lookUp(ctx, "QueueName", c.QueueName, ToDescribe)
}

// create changes nothing if the queue exists with the given attributes, because frameworks call it at each start.
func (c *call) create(ctx context.Context) (any, error) {
	if !spec.ValidQueueName(c.QueueName) {
		return nil, InvalidValue.Errorf("QueueName: %.100q is not %s", c.QueueName, spec.QueueNameRule)
	}

	result, err := c.find(ctx)
	if KindOf(err) == NoQueue {
		if err = c.createNew(ctx); !errors.Is(err, ErrChanged) {
			return result, err
		}

		// The channel already exists. If it has the queue, another client was faster.
		if _, err = c.find(ctx); KindOf(err) == NoQueue {
			return nil, nameExists.Errorf("QueueName: the channel %s exists without this queue; choose another name, or add the queue to its spec", ChannelOf(c.QueueName))
		}
	}
	if err != nil {
		return nil, err
	}

	// The queue exists, so check that it has the requested attributes.
	want := c.queue.draft()
	if err := c.applyAttributes(want); err != nil {
		return nil, err
	}
	have, wanted := c.attributesOf(c.queue), c.attributesOf(want)
	for name := range c.Attributes {
		if have[name] != wanted[name] {
			return nil, nameExists.Errorf("the queue exists, and its %s is %.200q", name, have[name])
		}
	}
	return result, nil
}

func (c *call) createNew(ctx context.Context) error {
	c.queue = newQueue(c.QueueName)
	want := c.queue.draft()
	if want.FIFO() != strings.EqualFold(c.Attributes[fifoQueue], "true") {
		return InvalidValue.Errorf("QueueName: must end in .fifo if and only if the attribute FifoQueue is true")
	}
	if err := cmp.Or(c.applyAttributes(want), c.applyTags(want)); err != nil {
		return err
	}
	return c.put(ctx, want)
}

// put replaces c.queue by a draft.
func (c *call) put(ctx context.Context, want Queue) error {
	if want.Redrive != "" && want.Redrive != c.queue.Redrive {
		to, err := c.engine.Queue(ctx, want.Redrive, ToDescribe)
		if KindOf(err) == NoQueue || (err == nil && to.FIFO() != want.FIFO()) {
			return InvalidValue.Errorf("Attributes[RedrivePolicy]: %s must exist, and be a FIFO queue if and only if this one is", want.Redrive)
		}
		if err != nil {
			return err
		}
	}

	onlyTags := c.sameAttributes(want, c.queue)

	stored := want.SQS.Attributes
	now := strconv.FormatInt(time.Now().Unix(), 10)
	stored[created] = cmp.Or(stored[created], now)
	stored[modified] = now

	want.Channel.ApplyDefaults()
	if err := want.Channel.Validate(); err != nil {
		return InvalidValue.Errorf("%v", err)
	}
	return c.engine.Put(ctx, want.Channel, want.Version, onlyTags || want.Temporary())
}

// temporaryAge is the age up to which a queue may be one that a program has made for a single request or test.
const temporaryAge = 24 * time.Hour

// Temporary reports whether CreateQueue has made the queue within the last day. Changes to such a queue are routine.
func (q Queue) Temporary() bool {
	if q.SQS == nil {
		return false
	}

	at, _ := strconv.ParseInt(q.SQS.Attributes[created], 10, 64) // without one, the queue is old
	return time.Since(time.Unix(at, 0)) < temporaryAge
}

// requireCreated returns an error unless CreateQueue made the queue. This protects a channel that is declared in a file,
// because two sources of truth would overwrite each other.
func (c *call) requireCreated() error {
	if c.queue.SQS == nil {
		return unsupported.Errorf("%s is declared in the spec of the channel %s; change that with penstock channel apply", c.queue.Name, c.queue.Channel.Name)
	}
	return nil
}

func (c *call) change(ctx context.Context, edit func(Queue) error) error {
	want := c.queue.draft()
	if err := cmp.Or(c.requireCreated(), edit(want)); err != nil {
		return err
	}
	if c.sameAttributes(want, c.queue) && maps.Equal(want.SQS.Tags, c.queue.SQS.Tags) {
		return nil
	}
	return c.put(ctx, want)
}

func (c *call) setAttributes(ctx context.Context) (any, error) {
	return nil, c.change(ctx, c.applyAttributes)
}
func (c *call) changeTags(ctx context.Context) (any, error) { return nil, c.change(ctx, c.applyTags) }
func (c *call) purge(ctx context.Context) (any, error)      { return nil, c.engine.Purge(ctx, c.queue) }

func (c *call) remove(ctx context.Context) (any, error) {
	if err := c.requireCreated(); err != nil {
		return nil, err
	}
	return nil, c.engine.Delete(ctx, c.queue)
}

func (r *Request) applyTags(q Queue) error {
	for key, value := range r.Tags {
		tooLong := utf8.RuneCountInString(key) > maxTagKey || utf8.RuneCountInString(value) > maxTagValue
		if key == "" || tooLong || forbiddenAt(key+" "+value) >= 0 {
			return InvalidValue.Errorf("Tags[%.128q]: want a printable key of 1 to %d characters, and a value of at most %d", key, maxTagKey, maxTagValue)
		}
		q.SQS.Tags[key] = value
	}
	for _, key := range r.TagKeys {
		delete(q.SQS.Tags, key)
	}

	if len(q.SQS.Tags) > maxTags {
		return InvalidValue.Errorf("Tags: the queue would have %d, more than the limit of %d", len(q.SQS.Tags), maxTags)
	}
	return nil
}

func (c *call) listTags(context.Context) (any, error) {
	return struct {
		Tags tagMap `json:",omitempty" xml:"Tag"`
	}{c.queue.draft().SQS.Tags}, nil
}
