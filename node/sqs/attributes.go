package sqs

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/internal/spec"
)

// The attributes of a queue that other files use.
const (
	maximumSize  = "MaximumMessageSize"
	contentBased = "ContentBasedDeduplication"
	dedupScope   = "DeduplicationScope"
	fifoQueue    = "FifoQueue"
	created      = "CreatedTimestamp"
	modified     = "LastModifiedTimestamp"
)

// queueAttribute describes one attribute of a queue. It is kept in spec.QueueSQS, unless it has get and set.
type queueAttribute struct {
	check    func(value string) (problem string) // nil if it cannot be set
	standard string
	onlyFIFO bool
	get      func(r *Request, q Queue) string
	set      func(q Queue, value string)
}

var queueAttributes = map[string]queueAttribute{
	"VisibilityTimeout":             duration(spec.MaxLease, func(q Queue) *spec.Duration { return &q.Lease }),
	"ReceiveMessageWaitTimeSeconds": duration(spec.MaxWait, func(q Queue) *spec.Duration { return &q.Wait }),
	"DelaySeconds":                  duration(spec.MaxDelay, func(q Queue) *spec.Duration { return &q.Delay }),
	"RedrivePolicy":                 {check: checkRedrive, get: getRedrive, set: setRedrive},
	"QueueArn":                      {get: func(r *Request, q Queue) string { return r.arn(q.Name) }},
	maximumSize:                     {check: between(1024, maxMessageBytes), standard: strconv.Itoa(maxMessageBytes)},
	fifoQueue:                       {check: oneOf("true"), standard: "true", onlyFIFO: true},
	contentBased:                    {check: oneOf("true", "false"), standard: "false", onlyFIFO: true},
	dedupScope:                      {check: oneOf("queue", "messageGroup"), standard: "queue", onlyFIFO: true},
	created:                         {},
	modified:                        {},

	// These have no effect. Frameworks set them on every queue.
	"MessageRetentionPeriod":       {check: between(60, 1_209_600), standard: "345600"},
	"FifoThroughputLimit":          {check: oneOf("perQueue", "perMessageGroupId"), standard: "perQueue", onlyFIFO: true},
	"SqsManagedSseEnabled":         {check: oneOf("true", "false"), standard: "false"},
	"KmsDataKeyReusePeriodSeconds": {check: between(60, 86_400)},
	"Policy":                       {check: checkPolicy},

	// These would promise a protection that does not exist.
	"KmsMasterKeyId":     {check: onlyEmpty("Penstock does not encrypt with KMS; encrypt the nodes' disks")},
	"RedriveAllowPolicy": {check: checkRedriveAllow},
}

// countAttributes cost a question to the queue's owner.
var countAttributes = []string{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"}

func (q Queue) stored(name string) string {
	if q.SQS != nil && q.SQS.Attributes[name] != "" {
		return q.SQS.Attributes[name]
	}
	return queueAttributes[name].standard
}

// attributesOf returns all attributes that have a value, but the counts.
func (r *Request) attributesOf(q Queue) attributeMap {
	all := attributeMap{}
	for name, a := range queueAttributes {
		value := q.stored(name)
		if a.get != nil {
			value = a.get(r, q)
		}
		if value != "" && (q.FIFO() || !a.onlyFIFO) {
			all[name] = value
		}
	}
	return all
}

func (c *call) getAttributes(ctx context.Context) (any, error) {
	for _, name := range c.AttributeNames {
		if _, known := queueAttributes[name]; !known && name != "All" && !slices.Contains(countAttributes, name) {
			return nil, attributeName.Errorf("AttributeNames: a queue has no attribute %.64q", name)
		}
	}
	all, wanted := c.attributesOf(c.queue), func(name string) bool { return asked(c.AttributeNames, name) }
	if slices.ContainsFunc(countAttributes, wanted) {
		n, err := c.engine.Count(ctx, c.queue)
		if err != nil {
			return nil, err
		}
		for i, count := range [...]uint64{n.Waiting, n.Leased, n.Delayed} {
			all[countAttributes[i]] = strconv.FormatUint(count, 10)
		}
	}
	maps.DeleteFunc(all, func(name, _ string) bool { return !wanted(name) })
	return struct {
		Attributes attributeMap `json:",omitempty" xml:"Attribute"`
	}{all}, nil
}

// applyAttributes sets the request's attributes in a draft.
func (r *Request) applyAttributes(q Queue) error {
	for _, name := range slices.Sorted(maps.Keys(r.Attributes)) {
		a, value := queueAttributes[name], r.Attributes[name]
		if lower := strings.ToLower(value); lower == "true" || lower == "false" {
			value = lower
		}
		switch misplaced := a.onlyFIFO && !q.FIFO(); {
		case a.check == nil:
			return attributeName.Errorf("Attributes: %.64q is not an attribute that can be set", name)
		case misplaced && value == "false":
		case misplaced:
			return attributeName.Errorf("Attributes: only a FIFO queue, whose name ends in .fifo, has %s", name)
		case a.check(value) != "":
			return attributeValue.Errorf("Attributes[%s]: %.64q: %s", name, value, a.check(value))
		case a.set != nil:
			a.set(q, value)
		case value == a.standard:
			delete(q.SQS.Attributes, name)
		default:
			q.SQS.Attributes[name] = value
		}
	}
	return nil
}

func duration(most time.Duration, field func(Queue) *spec.Duration) queueAttribute {
	return queueAttribute{
		check: between(0, int(most.Seconds())),
		get:   func(_ *Request, q Queue) string { return strconv.Itoa(wholeSeconds(*field(q))) },
		set: func(q Queue, value string) {
			n, _ := strconv.Atoi(value)
			*field(q) = spec.Duration(seconds(&n, 0))
		},
	}
}

func between(least, most int) func(string) string {
	return func(value string) string {
		if n, err := strconv.Atoi(value); err != nil || n < least || n > most {
			return fmt.Sprintf("want a whole number from %d to %d", least, most)
		}
		return ""
	}
}

func oneOf(allowed ...string) func(string) string {
	return func(value string) string {
		return unless(slices.Contains(allowed, value), "want "+strings.Join(allowed, " or "))
	}
}

func onlyEmpty(why string) func(string) string {
	return func(value string) string { return unless(value == "", why) }
}

func unless(ok bool, problem string) string {
	if ok {
		return ""
	}
	return problem
}

const maxPolicyBytes = 8192

// A policy that allows something is harmless to ignore. One that denies something is not.
func checkPolicy(value string) string {
	return cmp.Or(
		unless(value == "" || len(value) <= maxPolicyBytes && json.Valid([]byte(value)) && forbiddenAt(value) < 0, "want JSON of at most 8192 bytes"),
		unless(!denies(value), "Penstock does not apply policies, so it cannot deny anything; use the roles of the token file"))
}

func denies(policy string) bool {
	tokens := json.NewDecoder(strings.NewReader(policy))
	tokens.UseNumber() // or a huge number would end the search
	for {
		if token, err := tokens.Token(); err != nil || token == "Deny" {
			return err == nil
		}
	}
}

func checkRedriveAllow(value string) string {
	var p struct{ RedrivePermission string }
	_ = json.Unmarshal([]byte(value), &p) // an error leaves it empty
	return unless(value == "" || p.RedrivePermission == "allowAll", "Penstock supports only the redrivePermission allowAll")
}

type redrivePolicy struct {
	Target   string      `json:"deadLetterTargetArn"`
	Receives json.Number `json:"maxReceiveCount"` // clients send it with and without quotes
}

const maxReceiveCount = 1000

// parseRedrive returns zeros for anything but a valid policy.
func parseRedrive(value string) (queue string, receives int) {
	var p redrivePolicy
	err := json.Unmarshal([]byte(value), &p)
	queue = p.Target[strings.LastIndex(p.Target, ":")+1:]
	receives, _ = strconv.Atoi(p.Receives.String())
	if err != nil || !strings.HasPrefix(p.Target, "arn:") || !spec.ValidQueueName(queue) || receives < 1 || receives > maxReceiveCount {
		return "", 0
	}
	return queue, receives
}

func checkRedrive(value string) string {
	queue, _ := parseRedrive(value)
	return unless(value == "" || queue != "", "want JSON with a queue's deadLetterTargetArn, and a maxReceiveCount from 1 to 1000")
}

func getRedrive(r *Request, q Queue) string {
	if q.Redrive == "" {
		return ""
	}
	text, _ := json.Marshal(redrivePolicy{r.arn(q.Redrive), json.Number(strconv.Itoa(q.Emitter.Retry.MaxAttempts))})
	return string(text)
}

func setRedrive(q Queue, value string) { q.Redrive, q.Emitter.Retry.MaxAttempts = parseRedrive(value) }
