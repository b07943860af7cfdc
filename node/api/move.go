package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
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
	if err := a.mayMove(callerOf(r.Context()).Actor, from, req.To); err != nil {
		return apitype.Job{}, a.reject(ctx, action, notAllowed(err))
	}

	j, prob := a.startMove(ctx, action, from, req.To, interval)
	if prob != nil {
		return apitype.Job{}, prob
	}
	return a.response(&j), nil
}

// mayMove checks a caller's roles for a move. Returning events to their sources needs only operator at both ends, because they
// reach nobody new. A caller who chooses a destination must also be allowed to read the events, and to write there.
// The worker role is not enough to read a queue with a transform, because workers see only its result.
func (a *backend) mayMove(actor access.Actor, from fsm.EmitterInfo, destination string) error {
	move := command.JobStart{EmitterRef: from.EmitterRef, Move: true, Destination: destination}
	if err := a.mayOperate(actor, a.deps.Machine.JobChannels(move)...); err != nil {
		return err
	}

	to, exists := a.deps.Machine.Queue(destination)
	if !exists || from.Spec.Queue == nil { // the plan rejects a wrong name
		return nil
	}

	has := func(need access.Need, on string) bool { return a.deps.Access.Allow(actor, need, on) == nil }
	seesWhole := has(needWorker, from.Spec.Queue.Name) && from.Spec.Transform == ""
	switch {
	case !seesWhole && !has(needConsumer, from.Channel):
		return fmt.Errorf("%w: a move to another queue needs consumer:%s, or worker:%s if that queue has no transform",
			access.ErrForbidden, from.Channel, from.Spec.Queue.Name)
	case !has(needProducer, to.Channel) || !a.deps.Access.Sources(actor, to.Channel).All():
		return fmt.Errorf("%w: a move to the queue %s needs producer:%s, for any source", access.ErrForbidden, destination, to.Channel)
	}
	return nil
}

// startMove starts a move task for a caller that has the roles. from must come from a linearizable read.
func (a jobAPI) startMove(ctx context.Context, action audit.Action, from fsm.EmitterInfo, to string, interval time.Duration) (fsm.Job, *problem) {
	start := command.JobStart{
		EmitterRef:  from.EmitterRef,
		Target:      from.EmitterIndex,
		Move:        true,
		Destination: to,
		Interval:    int64(interval),
	}
	j, result := a.deps.Machine.PlanJobAt(start, a.deps.Cluster.Now().UnixNano())
	if result.Status != command.OK {
		return j, a.reject(ctx, action, jobConflict(result.Message))
	}

	var prob *problem
	err := a.deps.Audit.Do(ctx, action, func(intent [16]byte) (string, string) {
		j.ID = intent
		j.Actor = action.Actor
		prob = a.commit(ctx, j.JobStart)
		return outcomeOf(prob, "job "+j.Name()+", to "+cmp.Or(to, "the source of each event"))
	})
	if err != nil {
		return j, a.actionProblem(err)
	}

	// A follower may not have applied the job yet, and then returns the plan.
	if started, ok := a.deps.Machine.Job(j.ID); ok {
		j = started
	}
	return j, prob
}
