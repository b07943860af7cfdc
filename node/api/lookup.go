package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"penstock/client/apitype"
	"penstock/node/explain"
)

// maxLookupBytes leaves room for the longest ids.
const maxLookupBytes = 4 << 20

// lookUp finds many events and dead letters at once, for a caller that is about to act on them.
func (a eventAPI) lookUp(r *http.Request, in body[apitype.LookupRequest]) (apitype.LookedUp, *problem) {
	out := apitype.LookedUp{Events: []apitype.EventsWithID{}, DeadLetters: []apitype.LetterEmitter{}}
	req, prob := in.decode()
	if prob != nil {
		return out, prob
	}
	if max(len(req.EventIDs), len(req.DeadLetterIDs)) > apitype.MaxLookupIDs {
		return out, badRequest(fmt.Sprintf("event_ids and dead_letter_ids: want at most %d of each", apitype.MaxLookupIDs))
	}
	if len(req.EventIDs) > 0 && req.Channel == "" {
		return out, badRequest("channel: required with event_ids")
	}

	cal := a.machine.Calendar()
	until, err := stampIn(url.Values{"until": {req.Until}}, "until", a.cluster.Now(), cal)
	if err != nil {
		return out, badRequest(err.Error())
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := cmp.Or(a.readIndex(ctx), waitForCore(ctx)); prob != nil {
		return out, prob
	}

	for _, id := range req.DeadLetterIDs {
		if found := a.deadLetters.Find(id); found.Open {
			out.DeadLetters = append(out.DeadLetters, apitype.LetterEmitter{ID: id, Channel: found.Letter.Channel, Emitter: found.Letter.Emitter})
		}
	}
	if len(req.EventIDs) == 0 {
		return out, nil
	}

	ch, prob := a.localChannel(req.Channel)
	if prob != nil {
		return out, prob
	}
	events, nextUntil, err := a.explainer.Many(ctx, explain.ManyQuery{ChannelIndex: ch.Index, Emitter: req.Emitter, IDs: req.EventIDs, Until: until})
	if errors.Is(err, explain.ErrTooManyDeliveries) {
		return out, badRequest(err.Error())
	}
	if err != nil {
		return out, scanProblem(err)
	}

	out.Events = append(out.Events, events...)
	if nextUntil != 0 {
		out.SearchedBackTo = cal.Cursor(nextUntil)
	}
	return out, nil
}
