package api

import (
	"cmp"
	"fmt"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
)

// gapRoute returns the route by which an operator skips the gap of a source, or has it checked again.
func (a sourceAPI) gapRoute(verb string, skip bool) route {
	return route{
		pattern: "POST /v1/sources/{channel}/{source}/" + verb,
		need:    needOperator,
		query:   q("timeout"),
		body:    maxSmallBody,
		change:  true,
		action:  "source." + verb,
		handle: typedBody(func(r *http.Request, in body[apitype.ReasonRequest]) (apitype.GapDecision, *problem) {
			return a.decideGap(r, in, verb, skip)
		}),
	}
}

func (a sourceAPI) decideGap(r *http.Request, in body[apitype.ReasonRequest], verb string, skip bool) (apitype.GapDecision, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	response := apitype.GapDecision{Channel: r.PathValue("channel"), Source: r.PathValue("source"), Skip: skip}
	action := actionOf(r, "source."+verb, req.Reason, pathTargets(r)...)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return apitype.GapDecision{}, a.reject(ctx, action, prob)
	}

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.GapDecision{}, prob
	}
	owned, prob := a.ownership(fsm.KindSource, response.Channel, response.Source)
	if prob != nil {
		return apitype.GapDecision{}, a.reject(ctx, action, prob)
	}

	source, _ := a.machine.Source(owned.Ref.EmitterIndex)
	if source.Gap == (fsm.Gap{}) {
		return apitype.GapDecision{}, a.reject(ctx, action, noGap(fmt.Sprintf("source %s/%s has not stopped at a gap", response.Channel, response.Source)))
	}

	// Viewers can read the audit trail, so the detail must not quote the plugin.
	found := a.machine.Calendar().Time(source.Gap.FoundAt).Format(time.RFC3339)
	detail := fmt.Sprintf("the gap was found at %s, behind %d events of the source", found, source.Accepted)

	return response, a.audited(ctx, action, detail, func() *problem {
		result, prob := a.commitPlain(ctx, command.GapDecision{Source: source.Index, Revision: source.Revision, Skip: skip})
		if prob == nil && result.Status != command.OK {
			return noGap("the source changed during the request; check its state before you retry")
		}
		return prob
	})
}

func noGap(detail string) *problem {
	return newProblem(http.StatusConflict, apitype.KindConflict, "no gap", detail).notCommitted()
}
