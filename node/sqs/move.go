package sqs

import (
	"cmp"
	"context"
	"strings"
	"time"

	"penstock/internal/spec"
)

// Moves starts, lists and cancels move tasks. It rejects a caller without the roles.
type Moves interface {
	// StartMove returns the task's handle. Without a destination, each message returns to its source. interval is the time
	// for each message, or 0.
	StartMove(ctx context.Context, q Queue, destination string, interval time.Duration) (string, error)
	// MovesOf returns the tasks of a queue, newest first.
	MovesOf(q Queue) []Move
	// CancelMove ends a running task, and returns the number of messages that it has moved.
	CancelMove(ctx context.Context, handle string) (uint64, error)
}

// Move is a move task.
type Move struct {
	Handle, Destination string
	Status              MoveStatus
	Failure             string
	Interval            time.Duration
	Started             time.Time
	Moved, Total        uint64
}

// MoveStatus is the state of a move task, in the words of SQS.
type MoveStatus string

// The statuses. SQS also has CANCELLING, but here a task is cancelled at once.
const (
	MoveRunning   MoveStatus = "RUNNING"
	MoveCompleted MoveStatus = "COMPLETED"
	MoveCancelled MoveStatus = "CANCELLED"
	MoveFailed    MoveStatus = "FAILED"
)

const (
	maxMoveRate    = 500
	maxListedMoves = 10
)

func (c *call) startMove(ctx context.Context) (any, error) {
	if err := within("MaxNumberOfMessagesPerSecond", c.MaxNumberOfMessagesPerSecond, 1, maxMoveRate); err != nil {
		return nil, err
	}

	source, err := c.queueByARN(ctx, "SourceArn", c.SourceARN)
	if err != nil {
		return nil, err
	}
	var destination string
	if c.DestinationARN != "" {
		to, err := c.queueByARN(ctx, "DestinationArn", c.DestinationARN)
		if err != nil {
			return nil, err
		}
		destination = to.Name
	}

	var interval time.Duration
	if c.MaxNumberOfMessagesPerSecond != nil {
		interval = time.Second / time.Duration(*c.MaxNumberOfMessagesPerSecond)
	}

	handle, err := c.engine.StartMove(ctx, source, destination, interval)
	return struct{ TaskHandle string }{handle}, err
}

type listedMove struct {
	TaskHandle                        string `json:",omitempty" xml:",omitempty"`
	Status                            MoveStatus
	SourceARN                         string `json:"SourceArn" xml:"SourceArn"`
	DestinationARN                    string `json:"DestinationArn,omitempty" xml:"DestinationArn,omitempty"`
	MaxNumberOfMessagesPerSecond      int64  `json:",omitempty" xml:",omitempty"`
	ApproximateNumberOfMessagesMoved  uint64
	ApproximateNumberOfMessagesToMove uint64
	FailureReason                     string `json:",omitempty" xml:",omitempty"`
	StartedTimestamp                  int64
}

func (c *call) listMoves(ctx context.Context) (any, error) {
	if err := within("MaxResults", c.MaxResults, 1, maxListedMoves); err != nil {
		return nil, err
	}
	source, err := c.queueByARN(ctx, "SourceArn", c.SourceARN)
	if err != nil {
		return nil, err
	}

	moves := c.engine.MovesOf(source)
	results := make([]listedMove, min(len(moves), *cmp.Or(c.MaxResults, new(1))))
	for i := range results {
		results[i] = c.listed(moves[i])
	}
	return struct {
		Results []listedMove `xml:"ListMessageMoveTasksResultEntry"`
	}{results}, nil
}

// listed converts a move to its entry in a list of move tasks.
func (c *call) listed(m Move) listedMove {
	out := listedMove{
		Status:                            m.Status,
		SourceARN:                         c.SourceARN,
		FailureReason:                     m.Failure,
		StartedTimestamp:                  m.Started.UnixMilli(),
		ApproximateNumberOfMessagesMoved:  m.Moved,
		ApproximateNumberOfMessagesToMove: m.Total,
	}
	if m.Status == MoveRunning {
		out.TaskHandle = m.Handle
	}
	if m.Destination != "" {
		out.DestinationARN = c.arn(m.Destination)
	}
	if m.Interval > 0 {
		out.MaxNumberOfMessagesPerSecond = max(1, int64(time.Second/m.Interval))
	}
	return out
}

func (c *call) cancelMove(ctx context.Context) (any, error) {
	if c.TaskHandle == "" {
		return nil, missing("TaskHandle")
	}
	moved, err := c.engine.CancelMove(ctx, c.TaskHandle[:min(len(c.TaskHandle), maxTokenBytes)])
	return struct{ ApproximateNumberOfMessagesMoved uint64 }{moved}, err
}

// queueByARN looks up a queue by its ARN, ignoring the partition, the region and the account.
func (c *call) queueByARN(ctx context.Context, parameter, arn string) (Queue, error) {
	if arn == "" {
		return Queue{}, missing(parameter)
	}

	parts := strings.Split(arn, ":")
	if len(parts) != 6 || parts[0] != "arn" || parts[2] != "sqs" || !spec.ValidQueueName(parts[5]) {
		return Queue{}, InvalidValue.Errorf("%s: %.200q is not the ARN of a queue", parameter, arn)
	}

	q, err := c.engine.Queue(ctx, parts[5], ToDescribe)
	if KindOf(err) == NoQueue {
		return q, NoResource.Errorf("%s: %v", parameter, err)
	}
	return q, err
}
