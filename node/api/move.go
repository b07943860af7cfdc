package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/audit"
)

const actionMove = "emitter.move"

// move handles a request to start a job that moves an emitter's events to another queue.
func (a jobAPI) move(r *http.Request, in body[apitype.MoveRequest]) (apitype.Job, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	channel, emitter := r.PathValue("channel"), r.PathValue("emitter")
	action := actionOf(r, actionMove, req.Reason, channel+"/"+emitter)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return apitype.Job{}, a.reject(ctx, action, prob)
	}

	var interval time.Duration
	if req.Rate != "" {
		rate, err := spec.ParseRate(req.Rate)
		if err != nil {
			return apitype.Job{}, a.reject(ctx, action, badRequest(err.Error()).notCommitted())
		}
		interval = rate.Interval()
	}
	if req.To != "" && !spec.ValidQueueName(req.To) {
		return apitype.Job{}, a.reject(ctx, action, badRequest(fmt.Sprintf("to: %.100q is not the name of a queue; emitter show prints that as the destination", req.To)).notCommitted())
	}

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.Job{}, prob
	}
	from, prob := a.localEmitter(channel, emitter)
	if prob != nil {
		return apitype.Job{}, a.reject(ctx, action, prob)
	}
	move, err := a.authorizeMove(callerOf(r.Context()).Actor, from, req.To)
	if err != nil {
		return apitype.Job{}, a.reject(ctx, action, notAllowed(err))
	}

	j, prob := a.startMove(ctx, action, move, interval)
	if prob != nil {
		return apitype.Job{}, prob
	}
	return a.response(&j), nil
}

// authorizeMove checks a caller's roles for a move, and returns a task whose scope is what those roles allow. The task
// outlives the request and finds its queues by name, so the scope is all that keeps it out of other teams' channels.
// from must come from a linearizable read.
func (a *backend) authorizeMove(actor access.Actor, from fsm.EmitterInfo, destination string) (command.JobStart, error) {
	move := command.JobStart{EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true, Destination: destination}
	if err := a.mayOperate(actor, a.machine.JobChannels(move)...); err != nil {
		return move, err
	}

	// Returning events to their sources needs only operator at both ends, because they reach nobody new. Each event names
	// its own source, which may be any queue if an earlier task has brought the event here.
	if destination == "" {
		move.Scope = a.returnScope(actor, from.ChannelIndex)
		return move, nil
	}

	to, exists := a.machine.Queue(destination)
	if !exists || from.Spec.Queue == nil {
		// The plan rejects a wrong name. A queue could get that name in the meantime, though, and no role has been checked
		// for its channel, so keep the task within its own.
		move.Scope = []uint64{from.ChannelIndex}
		return move, nil
	}

	move.Scope = []uint64{to.ChannelIndex}
	return move, a.mayChooseDestination(actor, from, to)
}

// returnScope returns the channels with queues that the actor operates, or nil for an operator of the whole cluster.
func (a *backend) returnScope(actor access.Actor, own uint64) []uint64 {
	if a.mayOperate(actor, "") == nil {
		return nil
	}

	// An empty scope would allow everything, so the task's own channel is listed even if a role has just been revoked.
	scope := []uint64{own}
	for _, c := range a.machine.Channels() {
		if len(c.Spec.Queues()) > 0 && a.mayOperate(actor, c.Name) == nil {
			scope = append(scope, c.Index)
		}
	}
	slices.Sort(scope)
	return slices.Compact(scope)
}

// mayChooseDestination returns an error unless the actor may read the events of one queue, and write to the other.
// The worker role is not enough to read a queue with a transform, because workers see only its result.
func (a *backend) mayChooseDestination(actor access.Actor, from, to fsm.EmitterInfo) error {
	has := func(need access.Need, on string) bool { return a.access.Allow(actor, need, on) == nil }
	seesWhole := has(needWorker, from.Spec.Queue.Name) && from.Spec.Transform == ""
	switch {
	case !seesWhole && !has(needConsumer, from.Channel):
		return fmt.Errorf("%w: a move to another queue needs consumer:%s, or worker:%s if that queue has no transform",
			access.ErrForbidden, from.Channel, from.Spec.Queue.Name)
	case !has(needProducer, to.Channel) || !a.access.Sources(actor, to.Channel).All():
		return fmt.Errorf("%w: a move to the queue %s needs producer:%s, for any source", access.ErrForbidden, to.Spec.Queue.Name, to.Channel)
	}
	return nil
}

// startMove starts a task that authorizeMove has returned.
func (a jobAPI) startMove(ctx context.Context, action audit.Action, start command.JobStart, interval time.Duration) (fsm.Job, *problem) {
	start.Interval = int64(interval)
	j, result := a.machine.PlanJobAt(start, command.JobOptions{}, a.cluster.Now().UnixNano())
	if result.Status != command.OK {
		return j, a.reject(ctx, action, jobConflict(result.Message))
	}

	var prob *problem
	err := a.auditor.Do(ctx, action, func(intent [16]byte) (string, string) {
		j.ID = intent
		j.Actor = action.Actor
		prob = a.commit(ctx, j.JobStart)
		return outcomeOf(prob, "job "+j.Name()+", to "+cmp.Or(start.Destination, "the source of each event"))
	})
	if err != nil {
		return j, a.actionProblem(err).unsafeToRepeat(jobAdvice)
	}

	// A follower may not have applied the job yet, and then returns the plan.
	if started, ok := a.machine.Job(j.ID); ok {
		j = started
	}
	return j, prob.unsafeToRepeat(jobAdvice)
}
