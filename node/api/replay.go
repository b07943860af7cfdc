package api

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/internal/humanize"
	"penstock/internal/limit/cores"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/storage/logread"
)

const (
	maxIDBytes = 64
	// maxReplayWait is the default and the highest ?timeout= of a replay, a discard or an emitter's test. It leaves a
	// destination the time of the default webhook.timeout.
	maxReplayWait = 20 * time.Second
)

func checkAction(req apitype.ActionRequest) *problem {
	if n := len(req.IDs); n == 0 || n > replay.MaxIDs {
		return badRequest(fmt.Sprintf("ids: got %d, want 1 to %d", n, replay.MaxIDs)).notCommitted()
	}
	for i, id := range req.IDs {
		if id == "" || len(id) > maxIDBytes {
			return badRequest(fmt.Sprintf("ids[%d]: got %d bytes, want 1 to %d", i, len(id), maxIDBytes)).notCommitted()
		}
	}
	return checkReason(req.Reason, maxReason)
}

// replay sends dead letters again by id. Any node accepts the request, and deadletter.Service forwards it to the owners. A
// successful response does not mean that the events were delivered, because each id has a status of its own.
func (a deadLetterAPI) replay(r *http.Request, in body[apitype.ActionRequest]) (apitype.ActionResult, *problem) {
	req, prob := in.decode()
	prob = cmp.Or(prob, checkAction(req))
	action := actionOf(r, "dlq.replay", req.Reason, req.IDs...)
	if prob != nil {
		return apitype.ActionResult{}, a.reject(r.Context(), action, prob)
	}

	var warnings []string
	out, prob := a.resolve(r, action, req.IDs, func(ctx context.Context, action audit.Action) (deadletter.Result, error) {
		// Compute the warnings first, because a successful replay closes the dead letters.
		warnings = a.lateLetters(req.IDs)
		return a.deadLetters.Replay(ctx, action, req.IDs, deadletter.ReplayOptions{
			Force:           req.Force,
			DryRun:          req.DryRun,
			IgnoreFilter:    req.IgnoreFilter,
			MayIgnoreFilter: func(channel string) error { return a.mayIgnoreFilter(r, channel) },
		})
	})
	out.Warnings = warnings
	return out, prob
}

// mayIgnoreFilter demands the role consumer, because the override chooses who reads an event.
func (a *backend) mayIgnoreFilter(r *http.Request, channel string) error {
	if !a.mayConsume(r, channel) {
		return fmt.Errorf("%w: ignore_filter requires the consumer role for channel %.128q", access.ErrForbidden, channel)
	}
	return nil
}

func (a deadLetterAPI) discard(r *http.Request, in body[apitype.ActionRequest]) (apitype.ActionResult, *problem) {
	req, prob := in.decode()
	prob = cmp.Or(prob, checkAction(req))
	switch {
	case prob != nil:
	case strings.TrimSpace(req.Reason) == "" && !req.DryRun:
		prob = badRequest("reason: required for a discard").notCommitted()
	case req.IgnoreFilter:
		prob = badRequest("ignore_filter: not supported for a discard").notCommitted()
	}

	action := actionOf(r, "dlq.discard", req.Reason, req.IDs...)
	if prob != nil {
		return apitype.ActionResult{}, a.reject(r.Context(), action, prob)
	}

	var warnings []string
	out, prob := a.resolve(r, action, req.IDs, func(ctx context.Context, action audit.Action) (deadletter.Result, error) {
		stuck := slices.DeleteFunc(a.lookUp(req.IDs).open, func(d fsm.FailedDelivery) bool { return d.StuckEvents == 0 })
		warnings = a.releasedBy(ctx, stuck)
		action.Targets = append(action.Targets, a.otherMembers(ctx, stuck)...)
		return a.deadLetters.Discard(ctx, action, req.IDs, req.DryRun)
	})
	out.Warnings = warnings
	return out, prob
}

// resolve runs a replay or discard. It catches up first, because the operator may have the ids from another node. do gets
// the action with all of its targets.
func (a deadLetterAPI) resolve(r *http.Request, action audit.Action, ids []string, do func(context.Context, audit.Action) (deadletter.Result, error)) (apitype.ActionResult, *problem) {
	timeout, _ := timeoutOf(r, maxReplayWait) // already validated by the guard
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.ActionResult{}, prob
	}

	// The caller must be an operator of every channel concerned. Only the state knows those, so this check follows the
	// catch-up.
	named := a.lookUp(ids)
	action.Targets = slices.Concat(named.emitters, ids)
	if prob := a.requireOperator(ctx, action, named.channels...); prob != nil {
		return apitype.ActionResult{}, prob
	}

	action.Targets = slices.Concat(named.emitters, a.eventTargets(ctx, named.open), ids)
	result, err := do(ctx, action)
	if errors.Is(err, access.ErrForbidden) {
		return apitype.ActionResult{}, notAllowed(err)
	}
	if err != nil {
		return apitype.ActionResult{}, a.actionProblem(err)
	}

	out := apitype.ActionResult{RequestID: r.Header.Get(requestHeader), Counts: map[string]int{}}
	for state, n := range result.Counts {
		out.Counts[string(state)] = n
	}
	if result.Intent != [16]byte{} {
		out.Intent = hex.EncodeToString(result.Intent[:])
	}
	for _, st := range result.Statuses {
		batch := result.Batches[st.ID]
		status := apitype.ActionStatus{
			ID:       st.ID,
			Status:   string(st.State),
			Detail:   st.Detail,
			Deferred: diagnose.DeferralOf(st.Deferred, a.machine.Calendar()),
			Events:   batch.Events,
			Batch:    batch.FirstID,
			Lanes:    result.Lanes[st.ID],
		}
		if batch.Events > 0 && status.Detail == "" {
			status.Detail = "a batch of " + humanize.Count(batch.Events, "event")
		}
		out.Results = append(out.Results, status)
	}
	return out, nil
}

// namedLetters is what the ids of a request stand for.
type namedLetters struct {
	open []fsm.FailedDelivery
	// These include the channels and emitters of recently closed letters. An emitter is CHANNEL/EMITTER.
	channels, emitters []string
}

// lookUp leaves out the ids that this node's state doesn't have.
func (a deadLetterAPI) lookUp(ids []string) (named namedLetters) {
	for _, id := range ids {
		found := a.deadLetters.Find(id)
		ref := found.EmitterRef
		if found.Open {
			named.open = append(named.open, found.Letter)
			ref = found.Letter.EmitterRef
		}

		if ch, exists := a.machine.ChannelByIndex(ref.ChannelIndex); exists {
			named.channels = append(named.channels, ch.Name)
		}
		if e, exists := a.machine.Emitter(ref); exists {
			named.emitters = append(named.emitters, e.Channel+"/"+e.Emitter)
		}
	}

	slices.Sort(named.emitters)
	named.emitters = slices.Compact(named.emitters)
	return named
}

// eventTargetAt names one event of a channel for the audit trail. It returns nothing if the log no longer has the event.
func (a *backend) eventTargetAt(ctx context.Context, reader *logread.Reader, channelIndex, seq uint64) (targets []string) {
	applied, _ := a.machine.Applied()
	_ = reader.Numbered(ctx, channelIndex, seq, applied, nil, func(n logread.Numbered) bool {
		if e, err := n.Event(); err == nil && n.Seq == seq {
			targets = []string{audit.EventTarget(e.ID)}
		}
		return false
	})
	return targets
}

// eventTargets names the letters' events for the audit trail, because the id of a dead letter means nothing once it is resolved.
func (a deadLetterAPI) eventTargets(ctx context.Context, letters []fsm.FailedDelivery) (targets []string) {
	// The action goes on to wait for other nodes, which needs no core.
	defer cores.Leave(ctx)

	names := make([]apitype.DeadLetter, len(letters))
	for named := 0; named < len(letters) && ctx.Err() == nil; {
		named += a.nameEvents(ctx, letters[named:], names[named:], namedBytes)
	}

	for i, d := range letters {
		targets = append(targets, audit.EventTarget(cmp.Or(names[i].EventID, apitype.Position(d.Position).String())))
	}
	return targets
}
