package api

import (
	"errors"
	"fmt"
	"net/http"

	"penstock/client/apitype"
	"penstock/node/explain"
)

// explain searches for an event until the request's deadline.
func (a channelAPI) explain(r *http.Request) (none list[apitype.Explained], _ *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	id := r.PathValue("id")
	if id == "" {
		return none, badRequest("the id of the event is missing")
	}
	if prob := a.fresh(ctx, r); prob != nil {
		return none, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return none, prob
	}
	out, err := a.deps.Explain.Event(ctx, explain.Query{
		ID: id, Source: r.URL.Query().Get("source"), MayConsume: func(channel string) bool { return a.mayConsume(r, channel) },
	})
	switch {
	case errors.Is(err, explain.ErrUnfinished):
		return none, newProblem(http.StatusServiceUnavailable, apitype.KindOverloaded, "scan not finished", err.Error())
	case errors.Is(err, explain.ErrNotFound):
		return none, newProblem(http.StatusNotFound, apitype.KindNotFound, "no such event",
			fmt.Sprintf("no readable event has the id or webhook-id %.128q (events sent with Idempotency-Key K have the ids K/0, K/1, …)", id))
	case err != nil:
		return none, readProblem(err)
	}
	return listOf(apitype.Explained{Events: []apitype.ExplainedEvent{}, Incomplete: out.Incomplete}, out.Events, itself), nil
}
