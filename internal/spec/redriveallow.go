package spec

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// RedriveAllowPolicy is the attribute in QueueSQS that says which queues may redrive to this one.
const RedriveAllowPolicy = "RedriveAllowPolicy"

// maxRedriveSources is the limit of SQS.
const maxRedriveSources = 10

// maxAllowPolicyBytes leaves room for the longest ARNs, with white space.
const maxAllowPolicyBytes = 4096

type allowPolicy struct {
	Permission string   `json:"redrivePermission"`
	Sources    []string `json:"sourceQueueArns"`
}

// QueueOfARN returns the name of the queue in an ARN, or "". A cluster has no regions or accounts, so they do not matter.
func QueueOfARN(arn string) string {
	name := arn[strings.LastIndex(arn, ":")+1:]
	if !strings.HasPrefix(arn, "arn:") || !ValidQueueName(name) {
		return ""
	}
	return name
}

func parseAllowPolicy(text string) (allowPolicy, error) {
	if text == "" {
		return allowPolicy{Permission: "allowAll"}, nil
	}

	var p allowPolicy
	if len(text) > maxAllowPolicyBytes || json.Unmarshal([]byte(text), &p) != nil {
		return p, fmt.Errorf("want JSON of at most %d bytes, with a redrivePermission", maxAllowPolicyBytes)
	}

	byQueue := p.Permission == "byQueue"
	switch {
	case !byQueue && p.Permission != "allowAll" && p.Permission != "denyAll":
		return p, errors.New("want the redrivePermission allowAll, denyAll or byQueue")
	case !byQueue && len(p.Sources) > 0:
		return p, errors.New("only the redrivePermission byQueue has sourceQueueArns")
	case byQueue && (len(p.Sources) == 0 || len(p.Sources) > maxRedriveSources):
		return p, fmt.Errorf("byQueue needs 1 to %d sourceQueueArns", maxRedriveSources)
	case slices.ContainsFunc(p.Sources, func(arn string) bool { return QueueOfARN(arn) == "" }):
		return p, errors.New("each of the sourceQueueArns must be the ARN of a queue")
	}
	return p, nil
}

// CheckRedriveAllowPolicy validates a value of the attribute RedriveAllowPolicy. An empty value allows all queues.
func CheckRedriveAllowPolicy(text string) error {
	_, err := parseAllowPolicy(text)
	return err
}

func (q *Queue) allowPolicyText() string {
	if q.SQS == nil {
		return ""
	}
	return q.SQS.Attributes[RedriveAllowPolicy]
}

// AllowsRedriveFrom reports whether the queue named source may have q as the target of its redrive.
func (q *Queue) AllowsRedriveFrom(source string) bool {
	p, err := parseAllowPolicy(q.allowPolicyText())
	listed := slices.ContainsFunc(p.Sources, func(arn string) bool { return QueueOfARN(arn) == source })
	return err == nil && (p.Permission == "allowAll" || listed)
}
