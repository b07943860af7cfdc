package api

import (
	"cmp"
	"fmt"
	"net/http"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/dispatch/deadletter"
)

func (a channelAPI) pause(r *http.Request) (any, *problem) {
	return a.setPaused(r, fsm.KindEmitter, "pause", true)
}
func (a channelAPI) resume(r *http.Request) (any, *problem) {
	return a.setPaused(r, fsm.KindEmitter, "resume", false)
}
func (a channelAPI) pauseSource(r *http.Request) (any, *problem) {
	return a.setPaused(r, fsm.KindSource, "pause", true)
}
func (a channelAPI) resumeSource(r *http.Request) (any, *problem) {
	return a.setPaused(r, fsm.KindSource, "resume", false)
}

func (a channelAPI) setPaused(r *http.Request, kind, verb string, paused bool) (any, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	var req struct {
		Reason string `json:"reason"`
	}
	prob := readJSON(r, &req)
	channel, name := r.PathValue("channel"), r.PathValue(kind)
	act := actOf(r, kind+"."+verb, req.Reason, pathTargets(r)...)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return nil, prob
	}
	e, prob := a.ownership(kind, channel, name)
	if prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	answer := map[string]any{"channel": channel, kind: name, "paused": paused}
	if e.Paused == paused {
		return answer, nil
	}
	return answer, a.audited(ctx, act, "", func() *problem {
		result, prob := a.commitPlain(ctx, command.EmitterPause{EmitterRef: e.Ref, Paused: paused})
		if prob == nil && result.Status != command.OK {
			return noSuch(kind, "the "+kind+" was removed during the request")
		}
		return prob
	})
}

// ownership finds an emitter or a source by name.
func (a channelAPI) ownership(kind, channel, name string) (fsm.Ownership, *problem) {
	for _, o := range a.deps.Machine.Ownerships() {
		if o.Kind == kind && o.Channel == channel && o.Name == name {
			return o, nil
		}
	}
	ch, prob := a.localChannel(channel)
	switch {
	case prob != nil:
	case kind == fsm.KindEmitter:
		prob = noSuchEmitter(deadletter.UnknownEmitter(ch, name).Error())
	default:
		prob = noSuch(kind, fmt.Sprintf("channel %s has no source %.128q", channel, name))
	}
	return fsm.Ownership{}, prob
}

func noSuchEmitter(detail string) *problem { return noSuch(fsm.KindEmitter, detail) }

func noSuch(kind, detail string) *problem {
	return newProblem(http.StatusNotFound, kindNotFound, "no such "+kind, detail).notCommitted()
}
