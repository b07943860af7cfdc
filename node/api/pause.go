package api

import (
	"cmp"
	"fmt"
	"net/http"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/dispatch/deadletter"
)

// pauseAPI pauses and resumes emitters and sources.
type pauseAPI struct{ *backend }

// pauseRoute returns the route that pauses or resumes an emitter or a source.
func (a pauseAPI) pauseRoute(kind, verb string, paused bool) route {
	return route{
		pattern: "POST /v1/" + kind + "s/{channel}/{" + kind + "}/" + verb,
		need:    needOperator,
		query:   q("timeout"),
		body:    maxSmallBody,
		change:  true,
		action:  kind + "." + verb,
		handle: typedBody(func(r *http.Request, in body[apitype.ReasonRequest]) (apitype.PauseState, *problem) {
			return a.setPaused(r, in, kind, verb, paused)
		}),
	}
}

func (a pauseAPI) setPaused(r *http.Request, in body[apitype.ReasonRequest], kind, verb string, paused bool) (apitype.PauseState, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	channel, name := r.PathValue("channel"), r.PathValue(kind)
	action := actionOf(r, kind+"."+verb, req.Reason, pathTargets(r)...)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return apitype.PauseState{}, a.reject(ctx, action, prob)
	}

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.PauseState{}, prob
	}
	e, prob := a.ownership(kind, channel, name)
	if prob != nil {
		return apitype.PauseState{}, a.reject(ctx, action, prob)
	}

	response := apitype.PauseState{
		Channel: channel,
		Emitter: r.PathValue("emitter"),
		Source:  r.PathValue("source"),
		Paused:  paused,
		Held:    a.machine.Held(),
	}
	if e.OwnPause == paused {
		return response, nil
	}

	return response, a.audited(ctx, action, "", func() *problem {
		result, prob := a.commitPlain(ctx, command.EmitterPause{EmitterRef: e.Ref, Paused: paused})
		if prob == nil && result.Status != command.OK {
			return noSuch(kind, "the "+kind+" was removed during the request")
		}
		return prob
	})
}

// ownership finds an emitter or a source by name.
func (a *backend) ownership(kind, channel, name string) (fsm.Ownership, *problem) {
	for _, o := range a.machine.Ownerships() {
		if o.Kind == kind && o.Channel == channel && o.Name == name {
			return o, nil
		}
	}

	ch, prob := a.localChannel(channel)
	if prob != nil {
		return fsm.Ownership{}, prob
	}
	if kind == fsm.KindEmitter {
		return fsm.Ownership{}, noSuchEmitter(deadletter.UnknownEmitter(ch, name).Error())
	}
	return fsm.Ownership{}, noSuch(kind, fmt.Sprintf("channel %s has no source %.128q", channel, name))
}

func noSuchEmitter(detail string) *problem { return noSuch(fsm.KindEmitter, detail) }

func noSuch(kind, detail string) *problem {
	return newProblem(http.StatusNotFound, apitype.KindNotFound, "no such "+kind, detail).notCommitted()
}
