package api

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/accesslog"
	"penstock/internal/calendar"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/search"
)

const maxSearchEvents = 500

// search returns one page of a search of a channel's events.
func (a eventAPI) search(r *http.Request) (apitype.SearchResult, *problem) {
	q, err := searchQueryOf(r.URL.Query(), a.cluster.Now(), a.machine.Calendar())
	if err != nil {
		return apitype.SearchResult{}, badRequest(err.Error())
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	// Catch up first, because the cursor may come from a node that is ahead of this one.
	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.SearchResult{}, prob
	}
	ch, prob := a.localChannel(r.PathValue("channel"))
	if prob != nil {
		return apitype.SearchResult{}, prob
	}

	q.ChannelIndex = ch.Index
	if _, ok := a.machine.EmitterNamed(ch.Index, q.Emitter); q.Emitter != "" && !ok {
		prob := badRequest(fmt.Sprintf("emitter %.64q: channel %s has no such emitter", q.Emitter, ch.Name))
		prob.Field = "emitter"
		return apitype.SearchResult{}, prob
	}

	// The values may be parts of payloads, so the record has only the names, which the route has checked.
	parameters := strings.Join(slices.Sorted(maps.Keys(r.URL.Query())), ",")
	a.accessLog.Add(accesslog.Record{
		Kind:    accesslog.Search,
		Actor:   actorOf(r),
		Channel: ch.Name,
		Remote:  r.RemoteAddr,
		Detail:  parameters,
	})

	out, err := a.searcher.Page(ctx, q)
	if bad, ok := errors.AsType[*search.FilterError](err); ok {
		prob := badRequest(bad.Error())
		prob.Field = "filter"
		if at, ok := errors.AsType[*expr.Error](bad.Err); ok {
			prob.Line, prob.Column = at.Line, at.Column
		}
		return apitype.SearchResult{}, prob
	}
	switch {
	case !a.channelExists(ch.Index):
		return apitype.SearchResult{}, deleted()
	case err != nil:
		return apitype.SearchResult{}, scanProblem(err)
	}

	a.diagnosis.MarkReplayed(ctx, ch.Index, out.Events)
	return out, nil
}

// searchQueryOf reads all of a query but its channel. A duration counts back from now.
func searchQueryOf(v url.Values, now time.Time, cal calendar.Calendar) (q search.Query, err error) {
	q = search.Query{
		Type:    v.Get("type"),
		Key:     v.Get("key"),
		ID:      v.Get("id"),
		Filter:  v.Get("filter"),
		Word:    v.Get("word"),
		State:   v.Get("delivery"),
		Emitter: v.Get("emitter"),
	}
	for _, name := range []string{"word", "field"} {
		if size := len(v.Get(name)); size > search.MaxTermBytes {
			return q, fmt.Errorf("%s: got %d bytes, want at most %d", name, size, search.MaxTermBytes)
		}
	}

	if text := v.Get("field"); text != "" {
		path, value, ok := strings.Cut(text, "=")
		if !ok || path == "" {
			return q, fmt.Errorf("field %.64q: want a path and a value, such as customer.id=17", text)
		}
		q.Field = search.Field{Path: path, Value: value}
	}

	if err := spec.CheckTypePattern(q.Type); err != nil {
		return q, fmt.Errorf("type %w", err)
	}
	if len(q.Filter) > spec.MaxFilterBytes {
		return q, fmt.Errorf("filter: got %d bytes, want at most %d", len(q.Filter), spec.MaxFilterBytes)
	}

	if q.Limit, err = strconv.Atoi(cmp.Or(v.Get("limit"), "50")); err != nil || q.Limit < 1 || q.Limit > maxSearchEvents {
		return q, fmt.Errorf("limit %.64q: want 1 to %d", v.Get("limit"), maxSearchEvents)
	}
	if q.After, err = strconv.ParseUint(cmp.Or(v.Get("after"), "0"), 10, 64); err != nil {
		return q, fmt.Errorf("after %.64q: want the to_index of an earlier response", v.Get("after"))
	}
	if text := v.Get("before"); text != "" {
		if q.Before, err = event.ParsePosition(text); err != nil || q.Before.IsZero() {
			return q, fmt.Errorf("before %.64q: want a position, such as next from the previous page", text)
		}
	}

	if q.Since, err = stampIn(v, "since", now, cal); err != nil {
		return q, err
	}
	if q.Until, err = stampIn(v, "until", now, cal); err != nil {
		return q, err
	}
	if q.Until != 0 && q.Until < q.Since {
		return q, fmt.Errorf("until %.64q: want a time after since", v.Get("until"))
	}
	return q, nil
}

// stampIn reads a parameter that is a time, or a duration before now. It returns 0 only if the parameter is empty.
func stampIn(v url.Values, name string, now time.Time, cal calendar.Calendar) (int64, error) {
	text := v.Get(name)
	if text == "" {
		return 0, nil
	}
	if stamp, ok := cal.Parse(text); ok {
		return stamp, nil
	}

	age, err := apitype.ParseDuration(text)
	if err != nil || age < 0 {
		return 0, fmt.Errorf("%s %.64q: want a duration such as 2h, or a time such as 2026-01-02T15:04:05Z", name, text)
	}
	return cal.Ago(now.UnixNano(), age), nil
}
