package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"penstock/client/apitype"
	"penstock/node/ingest/offsets"
)

// OffsetsPublisher writes to the offsets table. See offsets.Publisher.
type OffsetsPublisher interface {
	Publish(context.Context, offsets.Request) (offsets.Result, error)
}

func (a sourceAPI) publishOffsets(r *http.Request, in body[apitype.PublishRequest]) (apitype.Published, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, "offsets.publish", r.URL.Query().Get("reason"))
	if prob := cmp.Or(prob, checkReason(action.Reason, maxActionReason)); prob != nil {
		return apitype.Published{}, a.reject(ctx, action, prob)
	}
	if req.TakeOver {
		action.Name = "offsets.take-over"
	}

	var res offsets.Result
	prob = a.audited(ctx, action, fmt.Sprintf("all: %t", req.All || req.TakeOver), func() (prob *problem) {
		var err error
		res, err = a.publisher.Publish(ctx, offsets.Request(req))
		switch {
		case err != nil:
			prob = newProblem(http.StatusGatewayTimeout, apitype.KindUnknownOutcome, "the offsets table is not up to date yet", err.Error())
			prob.Committed = "unknown"
		case res.Rejection != "":
			prob = newProblem(http.StatusConflict, apitype.KindConflict, "offsets not published", res.Rejection).notCommitted()
		}
		return prob
	})
	return apitype.Published{Generation: res.Generation, Through: res.Through}, prob
}
