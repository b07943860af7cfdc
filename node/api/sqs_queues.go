package api

import (
	"cmp"
	"context"
	"fmt"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/ingest"
	"penstock/node/sqs"
)

var (
	needWorker           = access.NeedAny(access.Worker)
	needProducerOrViewer = access.NeedAny(access.Producer, access.Viewer)
)

// Queue implements sqs.Directory. Senders and workers use this node's local state if it has the queue, while other uses
// catch up first. A caller without the role gets the same response whether or not the queue exists. A send is admitted to
// ingest here, as soon as its role has been checked.
func (c *sqsCall) Queue(ctx context.Context, name string, use sqs.Use) (sqs.Queue, error) {
	sendIsHeld := func() bool { return use == sqs.ToSend && c.machine.Held() }

	q, ok := c.localQueue(name)
	if !ok || sendIsHeld() || (use != sqs.ToSend && use != sqs.ToWork) {
		if err := c.catchUp(ctx); err != nil {
			return q, err
		}
		q, ok = c.localQueue(name)
	}

	if !ok {
		q.Channel = &spec.Channel{Name: sqs.ChannelOf(name)}
	} else if use == sqs.ToSend {
		c.channel = q.Channel.Name
	}

	// The role depends on the queue's channel, which may be missing until the operator has applied the specs. So this comes
	// first, and every authenticated sender gets the same response.
	if sendIsHeld() {
		return q, c.ingestError(ingest.ErrHeld)
	}

	if lacking := c.lacks(use, name, q.Channel.Name); lacking != "" {
		if use == sqs.ToPurge {
			c.auditForbidden(ctx, c.action(actionPurge, q.Channel.Name))
		}
		return q, c.denied(fmt.Errorf("%w: %s needs %s, or there is no queue %s", access.ErrForbidden, c.actor.Name, lacking, name))
	}

	if use == sqs.ToSend {
		if c.keyID != "" && c.channel != "" {
			c.noteSend()
		}
		var err error
		if c.send, err = c.ingester.Enter(ctx, ingest.Producer{Actor: c.actor, Access: c.access}); err != nil {
			return q, c.ingestError(err)
		}
	}

	if !ok {
		return q, sqs.NoQueue.Errorf("there is no queue %s", name)
	}
	return q, nil
}

// catchUp waits until this node has applied everything that was committed before the call.
func (c *sqsCall) catchUp(ctx context.Context) error {
	if _, err := c.cluster.ReadIndex(ctx); err != nil {
		return c.readIndexError(err)
	}
	return nil
}

// lacks names the role that the caller needs for a use, or returns "".
func (c *sqsCall) lacks(use sqs.Use, queue, channel string) string {
	has := func(need access.Need, on string) bool { return c.access.Allow(c.actor, need, on) == nil }
	switch {
	case use == sqs.ToSend && !has(needProducer, channel):
		return "producer for the queue's channel"
	case use == sqs.ToWork && !has(needWorker, queue):
		return "worker:" + queue
	case use == sqs.ToPurge && !has(needOperatorOrAdmin, channel):
		return "admin, or operator for the queue's channel"
	case use == sqs.ToDescribe && !has(needWorker, queue) && !has(needProducerOrViewer, channel):
		return "worker:" + queue + ", viewer, or producer for the queue's channel"
	}
	return ""
}

// localQueue looks up a queue in this node's state. It retries until the emitter and the channel that it reads have the
// same version.
func (c *sqsCall) localQueue(name string) (sqs.Queue, bool) {
	for {
		e, ok := c.machine.Queue(name)
		if !ok {
			return sqs.Queue{}, false
		}
		if ch, _ := c.machine.ChannelByIndex(e.ChannelIndex); ch.Version == e.ChannelVersion {
			return sqs.Queue{
				Queue:   e.Spec.Queue,
				Emitter: new(e.Spec),
				Channel: &ch.Spec,
				Version: ch.Version,
				Ref:     e.EmitterRef,
			}, true
		}
	}
}

// Queues implements sqs.Directory.
func (c *sqsCall) Queues(ctx context.Context) ([]sqs.Queue, error) {
	if err := c.catchUp(ctx); err != nil {
		return nil, err
	}
	if err := cores.Step(ctx); err != nil {
		return nil, c.noCore(err)
	}
	if err := c.capacityForResponse(); err != nil {
		return nil, err
	}

	var all []sqs.Queue
	for _, name := range c.machine.QueueNames() {
		if q, ok := c.localQueue(name); ok && c.lacks(sqs.ToDescribe, name, q.Channel.Name) == "" {
			all = append(all, q)
		}
	}
	return all, nil
}

// granted checks a role, and returns a context that lets other nodes check it again.
func (c *sqsCall) granted(ctx context.Context, need access.Need, on string) (context.Context, error) {
	if err := c.access.Allow(c.actor, need, on); err != nil {
		return ctx, c.denied(err)
	}

	grant, err := c.access.Grant(c.actor, need, on)
	if err != nil {
		return ctx, c.denied(err)
	}
	return peer.WithGrant(ctx, grant), nil
}

func (c *sqsCall) action(actionName, target string) audit.Action {
	return audit.Action{
		Actor:     c.actor.Name,
		Name:      actionName,
		Reason:    "through the SQS port",
		RequestID: c.id,
		Targets:   []string{target},
	}
}

func (c *sqsCall) auditForbidden(ctx context.Context, action audit.Action) {
	if c.actor.Known() {
		c.auditor.Reject(ctx, action, "forbidden")
	}
}

// Put implements sqs.Directory.
func (c *sqsCall) Put(ctx context.Context, want *spec.Channel, version uint64, routine bool) error {
	action := c.action(audit.ChannelPut, want.Name)
	action.Routine = routine
	ctx, err := c.granted(ctx, needAdmin, "")
	if err != nil {
		c.auditForbidden(ctx, action)
		return sqs.KindOf(err).Errorf("%v to create or change a queue of the channel %s", err, want.Name)
	}

	have, _ := c.machine.Channel(want.Name)
	if have.Version != version {
		return sqs.ErrChanged
	}

	cmd := command.ChannelPut{Spec: want.Canonical(), IfVersion: cmp.Or(version, command.IfAbsent)}
	if prob := c.requireEnabled(cmd, "queue not created"); prob != nil {
		return c.actionError(prob)
	}
	if prob := c.checkBypasses(have, want); prob != nil {
		return sqs.InvalidValue.Errorf("%s", prob.Detail)
	}

	_, prob := c.channels.writeSpec(ctx, action, "", have, want, cmd)
	return c.changeError(prob)
}

// Delete implements sqs.Directory.
func (c *sqsCall) Delete(ctx context.Context, q sqs.Queue) error {
	name := q.Channel.Name
	action := c.action(audit.ChannelDelete, name)
	action.Routine = q.Temporary()
	ctx, err := c.granted(ctx, needAdmin, "")
	if err != nil {
		c.auditForbidden(ctx, action)
		return err
	}

	cmd := command.ChannelDelete{Name: name, Discard: true, IfIndex: q.Ref.ChannelIndex, IfVersion: q.Version}
	_, prob := c.channels.changeChannel(ctx, action, "", cmd)
	return c.changeError(prob)
}

// EnforcesRetention implements sqs.Directory.
func (c *sqsCall) EnforcesRetention() bool { return c.machine.EnforcesRetention() }

// changeError converts the outcome of a change to a channel into an error of sqs.Directory.
func (c *sqsCall) changeError(prob *problem) error {
	if prob != nil && prob.kind() == apitype.KindPrecondition {
		return sqs.ErrChanged
	}
	return c.actionError(prob)
}

// Purge implements sqs.Messages.
func (c *sqsCall) Purge(ctx context.Context, q sqs.Queue) error {
	ctx, err := c.granted(ctx, needOperatorOrAdmin, q.Channel.Name)
	if err != nil {
		return err
	}

	e, _ := c.machine.Emitter(q.Ref) // a deleted queue has nothing pending
	action := c.action(actionPurge, e.Channel+"/"+e.Emitter)
	action.Routine = q.Temporary()
	_, _, prob := c.emitters.purgeAll(ctx, action, e, e.CutSeq)
	return c.actionError(prob)
}
