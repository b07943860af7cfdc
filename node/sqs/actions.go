package sqs

import (
	"cmp"
	"context"
	"strings"

	"penstock/internal/spec"
)

// call is a request with its engine, and with its queue if the action has one.
type call struct {
	*Request
	engine Engine
	queue  Queue
}

// action is one row of the actions table. The engine checks the admin role itself, once it knows that something would
// change.
type action struct {
	do      func(*call, context.Context) (any, error)
	use     Use
	noQueue bool // it has no QueueUrl
}

var actions = map[string]action{
	"SendMessage":                  {do: single((*call).send), use: ToSend},
	"SendMessageBatch":             {do: batch((*call).send), use: ToSend},
	"ReceiveMessage":               {do: (*call).receive, use: ToWork},
	"DeleteMessage":                {do: single((*call).acknowledge), use: ToWork},
	"DeleteMessageBatch":           {do: batch((*call).acknowledge), use: ToWork},
	"ChangeMessageVisibility":      {do: single((*call).changeLease), use: ToWork},
	"ChangeMessageVisibilityBatch": {do: batch((*call).changeLease), use: ToWork},
	"PurgeQueue":                   {do: (*call).purge, use: ToPurge},

	"CreateQueue":                {do: (*call).create, noQueue: true},
	"GetQueueUrl":                {do: (*call).find, noQueue: true},
	"ListQueues":                 {do: (*call).list, noQueue: true},
	"ListDeadLetterSourceQueues": {do: (*call).listSources},
	"DeleteQueue":                {do: (*call).remove},
	"GetQueueAttributes":         {do: (*call).getAttributes},
	"SetQueueAttributes":         {do: (*call).setAttributes},
	"ListQueueTags":              {do: (*call).listTags},
	"TagQueue":                   {do: (*call).changeTags},
	"UntagQueue":                 {do: (*call).changeTags},

	"StartMessageMoveTask":  {do: (*call).startMove, noQueue: true},
	"ListMessageMoveTasks":  {do: (*call).listMoves, noQueue: true},
	"CancelMessageMoveTask": {do: (*call).cancelMove, noQueue: true},

	callerIdentity: {do: (*call).describeCaller, noQueue: true},
}

func checkAction(name string) error {
	switch _, served := actions[name]; {
	case served:
		return nil
	case name == "":
		return invalidAction.Errorf("this port speaks the protocol of SQS: name an action, in X-Amz-Target or as Action")
	case name == "AddPermission", name == "RemovePermission":
		return unsupported.Errorf("Penstock does not support %s; give roles in the token file", name)
	}
	return invalidAction.Errorf("%.64q is not an action of SQS", name)
}

// Do carries the request out. The result is for Encode.
func (r *Request) Do(ctx context.Context, e Engine) (any, error) {
	c := &call{Request: r, engine: e}
	a := actions[r.Action]

	if !a.noQueue {
		// Some clients send their requests to the queue's URL instead of passing QueueUrl.
		url := strings.TrimSuffix(cmp.Or(r.QueueURL, r.path), "/")
		if err := c.lookUp(ctx, "QueueUrl", url[strings.LastIndex(url, "/")+1:], a.use); err != nil {
			return nil, err
		}
	}

	return a.do(c, ctx)
}

func (c *call) lookUp(ctx context.Context, parameter, name string, use Use) (err error) {
	switch {
	case name == "":
		return missing(parameter)
	case !spec.ValidQueueName(name):
		return NoQueue.Errorf("%s: no queue can have the name %.100q", parameter, name)
	}

	c.queue, err = c.engine.Queue(ctx, name, use)
	return err
}

// account stands in for the AWS account in URLs and ARNs.
const account = "000000000000"

func (r *Request) url(queue string) string { return r.Endpoint + "/" + account + "/" + queue }

func (r *Request) arn(queue string) string {
	return "arn:aws:sqs:" + cmp.Or(r.Region, "us-east-1") + ":" + account + ":" + queue
}
