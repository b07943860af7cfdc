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
	retention    = "MessageRetentionPeriod"
	encrypted    = "SqsManagedSseEnabled"
	kmsKey       = "KmsMasterKeyId"
	created      = "CreatedTimestamp"
	modified     = "LastModifiedTimestamp"
)

// queueAttribute describes one attribute of a queue. It is kept in spec.QueueSQS, unless it has get and set.
type queueAttribute struct {
	check    func(value string) (problem string) // nil if it cannot be set
	standard string                              // the default value
	onlyFIFO bool
	instead  string // what holds instead, if it has no effect
	get      func(r *Request, q Queue) string
	set      func(q Queue, value string)
}

var queueAttributes = map[string]queueAttribute{
	"VisibilityTimeout":             duration(spec.MaxLease, func(q Queue) *spec.Duration { return &q.Lease }),
	"ReceiveMessageWaitTimeSeconds": duration(spec.MaxWait, func(q Queue) *spec.Duration { return &q.Wait }),
	"DelaySeconds":                  duration(spec.MaxSQSDelay, func(q Queue) *spec.Duration { return &q.Emitter.Delay }),
	"RedrivePolicy":                 {check: checkRedrive, get: getRedrive, set: setRedrive},
	"QueueArn":                      {get: func(r *Request, q Queue) string { return r.arn(q.Name) }},
	maximumSize:                     {check: between(1024, maxMessageBytes), standard: strconv.Itoa(maxMessageBytes)},
	fifoQueue:                       {check: oneOf("true"), standard: "true", onlyFIFO: true},
	contentBased:                    {check: oneOf("true", "false"), standard: "false", onlyFIFO: true},
	dedupScope:                      {check: oneOf("queue", "messageGroup"), standard: "queue", onlyFIFO: true},
	created:                         {},
	modified:                        {},
	spec.RedriveAllowPolicy:         {check: checkRedriveAllow},

	// Frameworks set these on every queue. The retention has an effect only once a client has set it; see enforceRetention.
	retention:                      {check: between(60, 1_209_600), standard: "345600", instead: "no message expires"},
	"FifoThroughputLimit":          {check: oneOf("perQueue", "perMessageGroupId"), standard: "perQueue", onlyFIFO: true, instead: "only quotas limit the throughput"},
	"KmsDataKeyReusePeriodSeconds": {check: between(60, 86_400), instead: "KMS is not used"},
	"Policy":                       {check: checkPolicy, instead: "only the roles of the token file grant access"},

	// These would promise a protection that does not exist. An earlier release or a channel's YAML may have stored them, but
	// they never read back.
	encrypted: {check: checkUnencrypted, get: always("false"), standard: "false", instead: "nothing is encrypted; encrypt the nodes' disks"},
	kmsKey:    {check: onlyEmpty("Penstock does not encrypt with KMS; encrypt the nodes' disks"), get: always(""), instead: "KMS is not used"},
}

// WithoutEffect describes the attributes that a queue stores, but that do nothing. It has one line for each, in the order of
// their names. The retention is among them even if nobody has set it, because SQS clients see one, unless messages expire.
func WithoutEffect(e *spec.Emitter) (lines []string) {
	if e.Queue == nil || e.Queue.SQS == nil {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(queueAttributes)) {
		isIdle := e.Queue.SQS.Attributes[name] != ""
		if name == retention {
			isIdle = e.ExpireAfter == 0
		}
		if instead := queueAttributes[name].instead; instead != "" && isIdle {
			lines = append(lines, name+": "+instead)
		}
	}
	return lines
}

// countAttributes are the attributes that require a call to the queue's owner.
var countAttributes = []string{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"}

func (q Queue) stored(name string) string {
	if q.SQS != nil && q.SQS.Attributes[name] != "" {
		return q.SQS.Attributes[name]
	}
	return queueAttributes[name].standard
}

// attributesOf returns all attributes that have a value, except for the counts.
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

	all := c.attributesOf(c.queue)
	wanted := func(name string) bool { return asked(c.AttributeNames, name) }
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
func (c *call) applyAttributes(q Queue) error {
	for _, name := range slices.Sorted(maps.Keys(c.Attributes)) {
		a, value := queueAttributes[name], c.Attributes[name]
		if lower := strings.ToLower(value); lower == "true" || lower == "false" {
			value = lower
		}

		misplaced := a.onlyFIFO && !q.FIFO()
		switch {
		case a.check == nil:
			return attributeName.Errorf("Attributes: %.64q is not an attribute that can be set", name)
		case misplaced && value == "false":
		case misplaced:
			return attributeName.Errorf("Attributes: only a FIFO queue, whose name ends in .fifo, has %s", name)
		case name == encrypted && value == q.stored(name):
			// Frameworks repeat their attributes at each start, which must keep working for a queue of an earlier release.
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

	c.enforceRetention(q)
	return nil
}

// enforceRetention lets a draft's messages expire if this request sets the retention. A stored or a default one stays without
// effect, because it would otherwise delete backlogs at the upgrade.
func (c *call) enforceRetention(q Queue) {
	if period, err := strconv.Atoi(c.Attributes[retention]); err == nil && c.engine.EnforcesRetention() {
		q.Emitter.ExpireAfter = spec.Duration(time.Duration(period) * time.Second)
	}
}

// sameAttributes reports whether two versions of a queue have the same attributes, with the same effect.
func (r *Request) sameAttributes(a, b Queue) bool {
	return maps.Equal(r.attributesOf(a), r.attributesOf(b)) && a.Emitter.ExpireAfter == b.Emitter.ExpireAfter
}

func always(value string) func(*Request, Queue) string {
	return func(*Request, Queue) string { return value }
}

func checkUnencrypted(value string) string {
	return unless(value == "false", "want false, because Penstock does not encrypt messages; encrypt the nodes' disks")
}

func duration(limit time.Duration, field func(Queue) *spec.Duration) queueAttribute {
	return queueAttribute{
		check: between(0, int(limit.Seconds())),
		get:   func(_ *Request, q Queue) string { return strconv.Itoa(wholeSeconds(*field(q))) },
		set: func(q Queue, value string) {
			n, _ := strconv.Atoi(value)
			*field(q) = spec.Duration(seconds(&n, 0))
		},
	}
}

func between(lo, hi int) func(string) string {
	return func(value string) string {
		if n, err := strconv.Atoi(value); err != nil || n < lo || n > hi {
			return fmt.Sprintf("want a whole number from %d to %d", lo, hi)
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

// checkPolicy rejects a policy that denies something. Policies are ignored, which is harmless only if they merely allow.
func checkPolicy(value string) string {
	return cmp.Or(
		unless(value == "" || (len(value) <= maxPolicyBytes && json.Valid([]byte(value)) && forbiddenAt(value) < 0), "want JSON of at most 8192 bytes"),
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
	if err := spec.CheckRedriveAllowPolicy(value); err != nil {
		return err.Error()
	}
	return unless(forbiddenAt(value) < 0, "want printable text")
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
	queue = spec.QueueOfARN(p.Target)
	receives, _ = strconv.Atoi(p.Receives.String())
	if err != nil || queue == "" || receives < 1 || receives > maxReceiveCount {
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
