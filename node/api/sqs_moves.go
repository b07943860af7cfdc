package api

import (
	"context"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/calendar"
	"penstock/node/sqs"
)

// StartMove implements sqs.Moves.
func (c *sqsCall) StartMove(ctx context.Context, q sqs.Queue, destination string, interval time.Duration) (string, error) {
	action := c.action(actionMove, q.Channel.Name+"/"+q.Emitter.Name)
	from, _ := c.machine.Emitter(q.Ref) // the plan rejects a deleted queue
	ctx, err := c.granted(ctx, needOperator, q.Channel.Name)
	if err != nil {
		c.auditForbidden(ctx, action)
		return "", err
	}
	move, err := c.authorizeMove(c.actor, from, destination)
	if err != nil {
		c.auditForbidden(ctx, action)
		return "", c.denied(err)
	}

	j, prob := c.jobs.startMove(ctx, action, move, interval)
	return j.Name(), c.moveError(prob)
}

// MovesOf implements sqs.Moves.
func (c *sqsCall) MovesOf(q sqs.Queue) (all []sqs.Move) {
	for _, j := range slices.Backward(c.machine.Jobs()) {
		if j.Move && j.EmitterRef == q.Ref {
			all = append(all, moveOf(&j, c.machine.Calendar()))
		}
	}
	return all
}

// CancelMove implements sqs.Moves.
func (c *sqsCall) CancelMove(ctx context.Context, handle string) (moved uint64, err error) {
	action := c.action("job.cancel", handle)
	ctx, err = c.granted(ctx, needSomeOperator, "")
	if err != nil {
		c.auditForbidden(ctx, action)
		return 0, err
	}

	if err := c.catchUp(ctx); err != nil {
		return 0, err
	}
	j, prob := c.jobs.find(handle)
	if prob != nil || !j.Move || j.State.Final() {
		return 0, sqs.NoResource.Errorf("TaskHandle: no running task has this handle")
	}
	if err := c.mayOperate(c.actor, c.machine.JobChannels(j.JobStart)...); err != nil {
		c.auditForbidden(ctx, action)
		return 0, c.denied(err)
	}

	prob = c.audited(ctx, action, "", func() *problem { return c.jobs.commit(ctx, command.JobControl{ID: j.ID, State: command.JobCancelled}) })
	if prob != nil {
		return 0, c.moveError(prob)
	}

	// If catching up fails, the count is merely a little stale.
	if c.catchUp(ctx) == nil {
		j, _ = c.machine.Job(j.ID)
	}
	return j.Delivered, nil
}

func (c *sqsCall) moveError(prob *problem) error {
	if prob != nil && prob.kind() == apitype.KindConflict {
		return sqs.InvalidValue.Errorf("%v", c.actionError(prob))
	}
	return c.actionError(prob)
}

func moveOf(j *fsm.Job, cal calendar.Calendar) sqs.Move {
	m := sqs.Move{
		Handle:      j.Name(),
		Destination: j.Destination,
		Interval:    time.Duration(j.Interval),
		Started:     cal.Time(j.Started),
		Moved:       j.Delivered,
		Total:       j.Total,
	}

	switch {
	case !j.State.Final():
		m.Status = sqs.MoveRunning
	case j.State == command.JobCancelled:
		m.Status = sqs.MoveCancelled
	case j.State == command.JobAborted:
		m.Status = sqs.MoveFailed
		m.Failure = j.Detail
	case len(j.Failures) > 0:
		m.Status = sqs.MoveFailed
		m.Failure = j.Failures[0].Reason
	default:
		m.Status = sqs.MoveCompleted
	}
	return m
}
