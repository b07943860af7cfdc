package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"penstock/node/ingest/offsets"
)

// OffsetsPublisher writes to the offsets table. See offsets.Publisher.
type OffsetsPublisher interface {
	Publish(context.Context, offsets.Request) (offsets.Result, error)
}

func (a clusterAPI) publishOffsets(r *http.Request) (any, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	var req offsets.Request
	act := actOf(r, "offsets.publish", r.URL.Query().Get("reason"))
	if prob := cmp.Or(readJSON(r, &req), checkReason(act.Reason, maxActReason)); prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	if req.TakeOver {
		act.Action = "offsets.take-over"
	}
	var res offsets.Result
	prob := a.audited(ctx, act, fmt.Sprintf("all: %t", req.All || req.TakeOver), func() (prob *problem) {
		var err error
		switch res, err = a.deps.Offsets.Publish(ctx, req); {
		case err != nil:
			prob = newProblem(http.StatusGatewayTimeout, kindUnknownOutcome, "the offsets table is not up to date yet", err.Error())
			prob.Committed = "unknown"
		case res.Refusal != "":
			prob = newProblem(http.StatusConflict, kindConflict, "offsets not published", res.Refusal).notCommitted()
		}
		return prob
	})
	return res, prob
}
