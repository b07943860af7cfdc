package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/humanize"
	"penstock/node/audit"
)

const actionPurge = "emitter.purge"

func (a statusAPI) purgeQueue(r *http.Request, in body[apitype.ReasonRequest]) (apitype.Purged, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	e, action, prob := a.emitterOfAction(ctx, r, in, actionPurge)
	if prob != nil {
		return apitype.Purged{}, prob
	}

	switch {
	case strings.TrimSpace(action.Reason) == "":
		return apitype.Purged{}, a.reject(ctx, action, badRequest("reason: is required, because a purge discards events").notCommitted())
	case e.Spec.Queue == nil:
		return apitype.Purged{}, a.reject(ctx, action, newProblem(http.StatusConflict, apitype.KindConflict, "not purged", "only a queue can be purged").notCommitted())
	}

	return a.purge(ctx, action, e)
}

// purge discards the pending events of a queue. e must come from a linearizable read.
func (a *backend) purge(ctx context.Context, action audit.Action, e fsm.EmitterInfo) (out apitype.Purged, prob *problem) {
	if e.Pending == 0 {
		return out, nil
	}

	err := a.deps.Audit.Do(ctx, action, func([16]byte) (string, string) {
		var result command.PlainResult
		result, prob = a.commitPlain(ctx, command.Purge{EmitterRef: e.EmitterRef, Last: e.CutSeq})
		if prob == nil && result.Status != command.OK {
			prob = noSuchEmitter("the queue was removed during the request")
		}
		out.Discarded, _ = strconv.ParseUint(result.Message, 10, 64)
		return outcomeOf(prob, "discarded "+humanize.Count(out.Discarded, "event"))
	})
	if err != nil {
		return out, a.actionProblem(err)
	}
	return out, prob
}
