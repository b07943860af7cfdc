package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/explain"
	"penstock/node/search"
	"penstock/node/storage/logread"
)

// eventAPI finds events in the log, and says what became of them.
type eventAPI struct {
	*backend
	deadLetters *deadletter.Service
	diagnosis   *diagnose.Service
	explainer   *explain.Service
	searcher    *search.Service
}

// explain finds the events with an id.
func (a eventAPI) explain(r *http.Request) (list[apitype.Explained], *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	id := r.PathValue("id")
	if id == "" {
		return list[apitype.Explained]{}, badRequest("the id of the event is missing")
	}

	query := r.URL.Query()
	cal := a.machine.Calendar()
	until, err := stampIn(query, "until", a.cluster.Now(), cal)
	if err != nil {
		return list[apitype.Explained]{}, badRequest(err.Error())
	}
	q := explain.Query{
		ID:         id,
		Source:     query.Get("source"),
		Until:      until,
		MayConsume: func(channel string) bool { return a.mayConsume(r, channel) },
	}

	if prob := a.fresh(ctx, r); prob != nil {
		return list[apitype.Explained]{}, prob
	}
	if name := query.Get("channel"); name != "" {
		ch, prob := a.localChannel(name)
		if prob != nil {
			return list[apitype.Explained]{}, prob
		}
		q.ChannelIndex = ch.Index
	}

	if prob := waitForCore(ctx); prob != nil {
		return list[apitype.Explained]{}, prob
	}

	out, err := a.explainer.Event(ctx, q)
	if stopped, ok := errors.AsType[*explain.NotReachedError](err); ok {
		return list[apitype.Explained]{}, notReached(id, cal.Cursor(stopped.Stamp))
	}
	if missing, ok := errors.AsType[*explain.NotFoundError](err); ok {
		return list[apitype.Explained]{}, noSuchEvent(q, query.Get("channel"), missing.Stamp, cal)
	}
	switch {
	case errors.Is(err, explain.ErrUnfinished):
		return list[apitype.Explained]{}, newProblem(http.StatusServiceUnavailable, apitype.KindOverloaded, "scan not finished", err.Error())
	case err != nil:
		return list[apitype.Explained]{}, readProblem(err)
	}

	a.diagnosis.AddAttempts(ctx, out.Events...)
	return listOf(apitype.Explained{Events: []apitype.ExplainedEvent{}, Incomplete: out.Incomplete}, out.Events, itself), nil
}

// noSuchEvent is the problem for a search that completed without a match. It names the filters that narrowed the search,
// because the event may be elsewhere.
func noSuchEvent(q explain.Query, channel string, reached int64, cal calendar.Calendar) *problem {
	events := "no readable event"
	if channel != "" {
		events += fmt.Sprintf(" in channel %q", channel)
	}
	if q.Source != "" {
		events += fmt.Sprintf(" from source %.128q", q.Source)
	}
	if q.Until != 0 {
		events += " up to " + cal.Time(q.Until).Format(time.RFC3339)
	}

	reach := "the search covered the whole history"
	if reached != 0 {
		reach = "the search went back to " + cal.Time(reached).Format(time.RFC3339) + ", where the history ends"
	}

	return newProblem(http.StatusNotFound, apitype.KindNotFound, "no such event",
		fmt.Sprintf("%s has the id or webhook-id %.128q; %s (events sent with Idempotency-Key K have the ids K/0, K/1, …)", events, q.ID, reach))
}

// notReached is the problem for a scan that stopped at the given time, before the end of the history.
func notReached(id, at string) *problem {
	prob := newProblem(http.StatusNotFound, apitype.KindNotFound, "event not found", fmt.Sprintf(
		"the search for the id or webhook-id %.128q went back to %s, and the history may be longer; to look further, set until to that time or an earlier one, "+
			"and set channel if you know it (on the command line, --until and the first argument)", id, at))
	prob.SearchedBackTo = at
	return prob
}

// eventAt explains the event at a position. Its scan for outcomes is short by default, because a person waits for it.
func (a eventAPI) eventAt(r *http.Request) (apitype.Event, *problem) {
	p, err := event.ParsePosition(r.PathValue("position"))
	if err != nil {
		return apitype.Event{}, badRequest(fmt.Sprintf("position %.64q: want INDEX.ORD, such as 1207.0", r.PathValue("position")))
	}

	q := explain.Query{MayConsume: func(channel string) bool { return a.mayConsume(r, channel) }}
	scan := cmp.Or(r.URL.Query().Get("scan"), "200ms")
	if q.Scan, err = apitype.ParseDuration(scan); err != nil || q.Scan <= 0 {
		return apitype.Event{}, badRequest(fmt.Sprintf("scan %.64q: want a duration with a unit, such as 5s", scan))
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.Event{}, prob
	}
	ch, prob := a.localChannel(r.PathValue("channel"))
	if prob != nil {
		return apitype.Event{}, prob
	}

	if prob := waitForCore(ctx); prob != nil {
		return apitype.Event{}, prob
	}
	out, err := a.explainer.EventAt(ctx, ch, p, q)
	switch {
	case !a.channelExists(ch.Index):
		return apitype.Event{}, deleted()
	case err != nil:
		return apitype.Event{}, positionProblem(ch, p, err)
	}

	a.diagnosis.AddAttempts(ctx, out.ExplainedEvent)
	return out, nil
}

// positionProblem is the response if the event at a position cannot be read.
func positionProblem(ch fsm.ChannelInfo, p event.Position, err error) *problem {
	if errors.Is(err, logread.ErrNoEvent) {
		return newProblem(http.StatusNotFound, apitype.KindNotFound, "no such event", fmt.Sprintf("channel %s has no event at %s", ch.Name, p))
	}
	return scanProblem(err)
}

// scanProblem is readProblem for a scan that the request's deadline may end.
func scanProblem(err error) *problem {
	if !isBusy(err) && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) {
		return newProblem(http.StatusServiceUnavailable, apitype.KindOverloaded, "scan not finished", err.Error())
	}
	return readProblem(err)
}
