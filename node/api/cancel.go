package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/accesslog"
	"penstock/internal/limit/semaphore"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/dispatch/pending"
)

// A node commits producers' cancellations in its own name, so they compete with delivery outcomes
// for capacity. Only a few may therefore run at a time, and channels take turns.
const (
	maxConcurrentCancels           = 32
	maxConcurrentCancelsPerChannel = 16
)

// cancelAPI lets producers cancel their own delayed events.
type cancelAPI struct {
	*backend
	pending *pending.Service
	turns   *semaphore.Fair
}

func newCancelTurns() *semaphore.Fair {
	return semaphore.NewFair(maxConcurrentCancels, maxConcurrentCancelsPerChannel)
}

// cancel cancels the events with one source and id, at every emitter of the channel that has a delay.
func (a cancelAPI) cancel(r *http.Request, in body[apitype.CancelRequest]) (apitype.CancelResult, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	if prob != nil {
		return apitype.CancelResult{}, prob
	}
	ch, prob := a.latestChannel(ctx, r.PathValue("channel"))
	if prob != nil {
		return apitype.CancelResult{}, prob
	}
	if prob := checkNotRestoring(ch); prob != nil {
		return apitype.CancelResult{}, prob
	}

	source, id, prob := a.eventToCancel(r, ch, req)
	if prob != nil {
		return apitype.CancelResult{}, prob
	}
	emitters, prob := a.delayingEmitters(ch)
	if prob != nil {
		return apitype.CancelResult{}, prob
	}

	if err := a.turns.Acquire(ctx, ch.Name); err != nil {
		return apitype.CancelResult{}, newProblem(http.StatusServiceUnavailable, apitype.KindOverloaded, "too many cancellations",
			"the request timed out while waiting for earlier cancellations").notCommitted()
	}
	defer a.turns.Release(ch.Name)

	results, prob := a.cancelAt(ctx, emitters, source, id)

	// Cancelling is routine for a producer, so audit records would displace those of operators.
	outcome := "not confirmed"
	if prob == nil {
		outcome = summaryOf(results)
	}
	a.accessLog.Add(accesslog.Record{
		Kind:    accesslog.Cancel,
		Actor:   actorOf(r),
		Channel: ch.Name,
		Remote:  r.RemoteAddr,
		Detail:  fmt.Sprintf("id %.128q of source %.128q: %s", id, source, outcome),
	})

	return apitype.CancelResult{Emitters: results}, prob
}

// checkNotRestoring rejects a cancellation that could miss events because a restore has yet to copy them.
func checkNotRestoring(ch fsm.ChannelInfo) *problem {
	if !ch.Restore.Unfinished() {
		return nil
	}
	return newProblem(http.StatusServiceUnavailable, apitype.KindNotCommitted, "channel is being restored",
		"some events are not back yet, so repeat the cancellation until `penstock channel restore` has finished").notCommitted()
}

// eventToCancel returns the source and the id that a request names, if the caller may use that source.
func (a cancelAPI) eventToCancel(r *http.Request, ch fsm.ChannelInfo, req apitype.CancelRequest) (source, id string, _ *problem) {
	if (req.ID == "") == (req.IdempotencyKey == "") {
		return "", "", badRequest("want either id or idempotency_key").notCommitted()
	}
	if req.IdempotencyKey != "" && len(ch.Spec.IDFrom) > 0 {
		return "", "", badRequest("idempotency_key: the channel has id_from, so its events do not get their ids from that header; pass the id").notCommitted()
	}

	source = cmp.Or(req.Source, ch.Spec.Source)
	if source == "" {
		return "", "", badRequest("source: is required, because the channel does not name one").notCommitted()
	}
	for _, field := range [][2]string{{"source", source}, {"id", req.ID}, {"idempotency_key", req.IdempotencyKey}} {
		if size := len(field[1]); size > event.MaxAttributeBytes {
			return "", "", badRequest(fmt.Sprintf("%s: got %d bytes, want at most %d", field[0], size, event.MaxAttributeBytes)).notCommitted()
		}
	}

	if !a.access.Sources(callerOf(r.Context()).Actor, ch.Name).Contains(source) {
		return "", "", notAllowed(fmt.Errorf("%w: this producer may not use the source %.128q", access.ErrForbidden, source))
	}

	if req.IdempotencyKey != "" {
		return source, event.IDFromKey(event.UnquoteKey(req.IdempotencyKey), 0), nil
	}
	return source, req.ID, nil
}

// delayingEmitters returns the emitters at which a producer can cancel. It fails unless all of them have an owner, because
// the retry of a request that had cancelled at some emitters would report the event as not pending there.
func (a cancelAPI) delayingEmitters(ch fsm.ChannelInfo) ([]fsm.EmitterInfo, *problem) {
	emitters := slices.DeleteFunc(a.emittersOf(ch), func(e fsm.EmitterInfo) bool { return !e.Spec.Delays() })
	if len(emitters) == 0 {
		return nil, newProblem(http.StatusConflict, apitype.KindConflict, "nothing can be cancelled",
			fmt.Sprintf("no emitter of channel %s has a delay or a deliver_at", ch.Name)).notCommitted()
	}

	for _, e := range emitters {
		if e.Owner == "" {
			return nil, ownerProblem(fmt.Sprintf("emitter %s has no owner now", e.Emitter)).notCommitted()
		}
	}
	return emitters, nil
}

// cancelAt asks the owners of all emitters at the same time.
func (a cancelAPI) cancelAt(ctx context.Context, emitters []fsm.EmitterInfo, source, id string) ([]apitype.Cancellation, *problem) {
	results := make([]pending.Result, len(emitters))
	errs := make([]error, len(emitters))

	var calls sync.WaitGroup
	for i := range emitters {
		calls.Go(func() {
			e := &emitters[i]
			result, err := a.pending.CancelEvent(ctx, e, source, id)
			if err != nil {
				errs[i] = fmt.Errorf("emitter %s: %w", e.Emitter, err)
				return
			}
			results[i] = result
		})
	}
	calls.Wait()

	if prob := combinedCancelProblem(results, errs); prob != nil {
		return nil, prob
	}

	cancellations := make([]apitype.Cancellation, len(emitters))
	for i, result := range results {
		cancellations[i] = apitype.Cancellation{Emitter: emitters[i].Emitter, Status: cancelStatusOf(result)}
	}
	return cancellations, nil
}

// combinedCancelProblem returns the problem for a cancellation with one result and one error for each emitter, or nil.
//
// A 403 or a 409 promises that nothing was cancelled at any emitter. If the owners disagree, as they can while a token is
// being revoked, the producer gets a 503 instead, and learns the rest when it repeats the request.
func combinedCancelProblem(results []pending.Result, errs []error) *problem {
	first := cmp.Or(errs...)
	if first == nil {
		return nil
	}

	allForbidden, nothingCancelled := true, true
	for i, err := range errs {
		unchanged := (err == nil && results[i].Cancelled == 0) || errors.Is(err, pending.ErrNoVerdicts)
		nothingCancelled = nothingCancelled && unchanged
		allForbidden = allForbidden && errors.Is(err, peer.ErrForbidden)
	}

	if allForbidden || nothingCancelled {
		return cancelProblem(first)
	}
	return unconfirmedCancelProblem(first)
}

func cancelStatusOf(r pending.Result) string {
	switch {
	case r.TooLate > 0:
		return apitype.TooLate
	case r.Cancelled > 0:
		return apitype.Cancelled
	}
	return apitype.NotPending
}

func summaryOf(results []apitype.Cancellation) string {
	parts := make([]string, len(results))
	for i, r := range results {
		parts[i] = r.Emitter + ": " + r.Status
	}
	return strings.Join(parts, ", ")
}

// auditedCancel runs an operator's cancellation between its two audit records. problemOf converts the error of cancel.
func (a *backend) auditedCancel(
	ctx context.Context, action audit.Action, problemOf func(error) *problem, cancel func() (detail string, err error),
) *problem {
	var cancelErr error
	err := a.auditor.Do(ctx, action, func([16]byte) (result, detail string) {
		if detail, cancelErr = cancel(); cancelErr != nil {
			return auditResultOf(cancelErr), cancelErr.Error()
		}
		return fsm.AuditSuccess, detail
	})
	if err != nil {
		return a.actionProblem(err)
	}
	return problemOf(cancelErr)
}

// cancelProblem returns the problem for the error of a cancellation at one emitter, or nil.
func cancelProblem(err error) *problem {
	switch {
	case errors.Is(err, peer.ErrForbidden):
		return notAllowed(err)
	case errors.Is(err, pending.ErrNoVerdicts):
		return noVerdictsProblem(err)
	case err != nil:
		return unconfirmedCancelProblem(err)
	}
	return nil
}

// unconfirmedCancelProblem says that some events may be cancelled despite the error. The client may repeat the request, so the
// status is 503 rather than that for an unknown outcome.
func unconfirmedCancelProblem(err error) *problem {
	return ownerProblem("the cancellation is not confirmed, so repeat the request: " + err.Error())
}
