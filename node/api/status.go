package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/history"
)

// statusAPI reports the health of the cluster and its emitters. Its reads need no leader, because they matter most when
// there is none.
type statusAPI struct {
	*backend
	diagnosis *diagnose.Service
}

const (
	defaultTop = 10
	maxTop     = 1000
	// catchUpTimeout is how long a status waits to see what other nodes have just committed.
	catchUpTimeout = 100 * time.Millisecond
)

// begin gives this node a moment to catch up, and then returns the context for a read.
func (a statusAPI) begin(r *http.Request) (context.Context, context.CancelFunc) {
	if a.cluster.Status().Leader != "" {
		ctx, cancel := context.WithTimeout(r.Context(), catchUpTimeout)
		defer cancel()
		_ = a.readIndex(ctx) // a failure shows up as a finding in the status
	}
	return a.requestContext(r)
}

// consumerOf returns mayConsume for one request, with the result cached for each channel.
func (a *backend) consumerOf(r *http.Request) diagnose.MayConsume {
	known := map[string]bool{}
	return func(channel string) bool {
		may, ok := known[channel]
		if !ok {
			may = a.mayConsume(r, channel)
			known[channel] = may
		}
		return may
	}
}

// numberOf parses an integer query parameter, which must be between lo and hi inclusive. It returns fallback if the
// parameter is absent.
func numberOf(r *http.Request, name string, fallback, lo, hi int) (int, *problem) {
	text := cmp.Or(r.URL.Query().Get(name), strconv.Itoa(fallback))
	n, err := strconv.Atoi(text)
	if err != nil || n < lo || n > hi {
		return 0, badRequest(fmt.Sprintf("%s %.64q: want %d to %d", name, text, lo, hi))
	}
	return n, nil
}

func (a statusAPI) status(r *http.Request) (apitype.Status, *problem) {
	top, prob := numberOf(r, "top", defaultTop, 0, maxTop)
	if prob != nil {
		return apitype.Status{}, prob
	}
	pattern := r.URL.Query().Get("channel")
	if len(pattern) > maxTarget || strings.Contains(strings.TrimSuffix(pattern, "*"), "*") {
		return apitype.Status{}, badRequest(fmt.Sprintf("channel %.64q: want a name, or a prefix followed by *, of at most %d bytes", pattern, maxTarget))
	}

	ctx, cancel := a.begin(r)
	defer cancel()
	out, err := a.diagnosis.Status(ctx, pattern, top, a.consumerOf(r))
	return out, readProblemOrNil(err)
}

func (a statusAPI) tokens(r *http.Request) (apitype.TokenList, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	out, err := a.diagnosis.Tokens(ctx)
	return out, readProblemOrNil(err)
}

// readProblemOrNil is readProblem for an error that may be nil.
func readProblemOrNil(err error) *problem {
	if err == nil {
		return nil
	}
	return readProblem(err)
}

func (a statusAPI) emitters(r *http.Request) (list[apitype.EmitterList], *problem) {
	ctx, cancel := a.begin(r)
	defer cancel()

	channel := r.URL.Query().Get("channel")
	if _, prob := a.localChannel(channel); prob != nil && channel != "" {
		return list[apitype.EmitterList]{}, prob
	}

	out, err := a.diagnosis.Emitters(ctx, channel, a.consumerOf(r))
	return listOf(apitype.EmitterList{Emitters: []apitype.Emitter{}, Silent: out.Silent}, out.Emitters, itself), readProblemOrNil(err)
}

func (a statusAPI) emitter(r *http.Request) (apitype.EmitterDetail, *problem) {
	ctx, cancel := a.begin(r)
	defer cancel()

	e, prob := a.localEmitter(r.PathValue("channel"), r.PathValue("emitter"))
	if prob != nil {
		return apitype.EmitterDetail{}, prob
	}

	out, ok, err := a.diagnosis.Emitter(ctx, e.Channel, e.Emitter, a.consumerOf(r))
	if err == nil && !ok {
		return apitype.EmitterDetail{}, noSuchEmitter("the emitter was removed during the request")
	}

	out.RecentAttempts = a.diagnosis.RecentAttempts(ctx, e, isOn(r, "only_failed"))
	return out, readProblemOrNil(err)
}

// localEmitter looks up an emitter in this node's state, which may be stale.
func (a *backend) localEmitter(channel, name string) (fsm.EmitterInfo, *problem) {
	ch, prob := a.localChannel(channel)
	if prob != nil {
		return fsm.EmitterInfo{}, prob
	}

	e, ok := a.machine.EmitterNamed(ch.Index, name)
	if !ok {
		return e, noSuchEmitter(deadletter.UnknownEmitter(ch, name).Error())
	}
	return e, nil
}

func (a statusAPI) history(r *http.Request) (apitype.History, *problem) {
	ctx, cancel := a.begin(r)
	defer cancel()

	q := r.URL.Query()
	var series history.Series
	switch channel, emitter := q.Get("channel"), q.Get("emitter"); {
	case emitter != "" && channel == "":
		return apitype.History{}, badRequest("emitter: needs a channel")
	case emitter != "":
		e, prob := a.localEmitter(channel, emitter)
		if prob != nil {
			return apitype.History{}, prob
		}
		series = e.EmitterRef
	case channel != "":
		ch, prob := a.localChannel(channel)
		if prob != nil {
			return apitype.History{}, prob
		}
		series.ChannelIndex = ch.Index
	}

	// The span exists, because checkQuery has validated the parameter.
	span := slices.IndexFunc(history.Spans[:], func(s history.Span) bool { return s.Name == cmp.Or(q.Get("last"), "1h") })
	return a.diagnosis.History(ctx, series, history.Spans[span]), nil
}
