package spec

import (
	"regexp"
	"slices"
	"strings"
	"time"
)

// Queue keeps an emitter's events until workers receive and acknowledge them (docs/guides/queues.md).
type Queue struct {
	// A name that is unique in the cluster. The ending `.fifo` requires an order.
	// Allowed: up to 80 letters, digits, `-` and `_`.
	// Default: the emitter's name.
	Name string `json:"name" yaml:"name"`

	// The visibility timeout of a receive that sets none.
	// Default: 30s.
	Lease Duration `json:"lease" yaml:"lease" range:"0s to 12h"`

	// The long poll of a receive that sets none.
	// Default: 0s.
	Wait Duration `json:"wait,omitempty" yaml:"wait" range:"0s to 20s"`

	// A message is the whole event, or only its data.
	// Default: `event`.
	//
	// It does not apply to an event that arrived as an SQS message.
	Body string `json:"body" yaml:"body" values:"event data"`

	// The most events of one order key [in a receive](sqs.md#several-events-of-one-key).
	// Allowed: requires an order, and not at-most-once.
	// Default: 1.
	//
	// Zero means one.
	PerKey int `json:"per_key,omitempty" yaml:"per_key" range:"0 to 10"`

	// The queue that gets an event whose receives are used up.
	Redrive string `json:"redrive,omitempty" yaml:"redrive"`

	// Written by CreateQueue. It lets SQS clients change and delete the channel, so leave it out of files.
	SQS *QueueSQS `json:"sqs,omitempty" yaml:"sqs"`
}

// QueueSQS holds the settings that only the protocol uses.
type QueueSQS struct {
	// The attributes that only the SQS protocol uses.
	Attributes map[string]string `json:"attributes,omitempty" yaml:"attributes"`

	// The tags of the queue.
	Tags map[string]string `json:"tags,omitempty" yaml:"tags"`
}

// The values of queue.body.
const (
	BodyEvent = "event" // the structured CloudEvent
	BodyData  = "data"  // only its data
)

// The limits of a queue, which are those of SQS.
const (
	MaxLease = 12 * time.Hour
	MaxWait  = 20 * time.Second
	// MaxSQSDelay limits DelaySeconds. The spec allows MaxDelay.
	MaxSQSDelay = 15 * time.Minute

	// MaxReceive is the most events in one receive.
	MaxReceive = 10

	maxQueueName = 80
)

const (
	defaultLease    = Duration(30 * time.Second)
	defaultReceives = 5
)

// QueueNameRule describes the names that ValidQueueName accepts.
const QueueNameRule = "1 to 80 of A-Z, a-z, 0-9, '-', '_', with the ending .fifo for a FIFO queue"

var queueName = regexp.MustCompile(`^[A-Za-z0-9_-]+(\.fifo)?$`)

// ValidQueueName reports whether s can name a queue.
func ValidQueueName(s string) bool { return len(s) <= maxQueueName && queueName.MatchString(s) }

// FIFO reports whether SQS clients take the queue for a FIFO queue.
func (q *Queue) FIFO() bool { return strings.HasSuffix(q.Name, ".fifo") }

// HasQueue reports whether one of the channel's emitters is a queue.
func (c *Channel) HasQueue() bool {
	return slices.ContainsFunc(c.Emitters, func(e Emitter) bool { return e.Queue != nil })
}

// Queues returns the sections of the emitters that are queues.
func (c *Channel) Queues() (queues []*Queue) {
	for _, e := range c.Emitters {
		if e.Queue != nil {
			queues = append(queues, e.Queue)
		}
	}
	return queues
}

// MadeByCreateQueue reports whether the channel belongs to SQS clients, and not to a file.
func (c *Channel) MadeByCreateQueue() bool {
	return slices.ContainsFunc(c.Queues(), func(q *Queue) bool { return q.SQS != nil })
}

// NewQueue returns a queue emitter with its defaults. If a field is set to zero afterwards, ApplyDefaults leaves it zero.
func NewQueue(emitter, queue string) Emitter {
	e := presetEmitter(KindQueue)
	e.Name = emitter
	e.Kind = KindQueue
	e.Queue.Name = queue
	return e
}

func (e *Emitter) validateQueue(p *problems, path string) {
	q := e.Queue
	if q == nil {
		return
	}

	if !ValidQueueName(q.Name) {
		p.add(path+".queue.name", "%.100q is not a valid name; want %s", q.Name, QueueNameRule)
	}
	if q.Redrive != "" && (!ValidQueueName(q.Redrive) || q.Redrive == q.Name) {
		p.add(path+".queue.redrive", "%.100q is not the name of another queue", q.Redrive)
	}

	checkKey(p, path+".queue.lease", q, &q.Lease)
	checkKey(p, path+".queue.wait", q, &q.Wait)
	checkKey(p, path+".queue.per_key", q, &q.PerKey)
	if err := CheckRedriveAllowPolicy(q.allowPolicyText()); err != nil {
		p.add(path+".queue.sqs.attributes."+RedriveAllowPolicy, "%v", err)
	}
	checkKey(p, path+".queue.body", q, &q.Body)

	for _, unused := range []struct {
		key string
		set bool
		why string
	}{
		{"batch", e.Batch != Batch{Events: 1}, "each event has its own lease"},
		{"retry.ttl", e.Retry.TTL != 0, "one long job would use it up; limit retry.max_attempts"},
		{"retry.backoff", e.Retry.Backoff != defaultBackoff(), "an event returns when its lease ends"},
		{"dead_letter.max_retries", e.DeadLetter.MaxRetries != 0, "a scheduled replay would bring a failing event back for ever"},
	} {
		if unused.set {
			p.add(path+"."+unused.key, "does not apply to a queue, because %s", unused.why)
		}
	}
}

// validateQueues checks the rules that involve the rest of the channel.
func (c *Channel) validateQueues(p *problems) {
	seen := map[string]bool{}
	for _, e := range c.Emitters {
		q := e.Queue
		path := "emitters[" + e.Name + "].queue"
		switch {
		case q == nil:
		case seen[q.Name]:
			p.add(path+".name", "%q is already used by another queue of this channel", q.Name)
		case c.Order != OrderTotal && e.Concurrency != defaultConcurrency:
			p.add("emitters["+e.Name+"].concurrency", "does not apply to a queue, because the workers decide how many events they hold")
		case q.FIFO() && c.Order == OrderNone:
			p.add(path+".name", "%q ends in .fifo, which needs order: key or total", q.Name)
		case q.Redrive != "" && c.Semantics == AtMostOnce:
			p.add(path+".redrive", "is set, but an at-most-once channel offers each event once")
		case q.PerKey > 1 && c.Order == OrderNone:
			p.add(path+".per_key", "needs order: key or total; without order, a receive can have any events")
		case q.PerKey > 1 && c.Semantics == AtMostOnce:
			p.add(path+".per_key", "is above 1, but on an at-most-once channel the events behind a failed one would be lost with it")
		case q.SQS != nil && len(c.Emitters)+len(c.Sources) > 1:
			p.add(path+".sqs", "lets SQS clients delete the whole channel; remove it before you add emitters or sources")
		default:
			seen[q.Name] = true
		}
	}
}
