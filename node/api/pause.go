package api

import (
	"cmp"
	"net/http"

	"penstock/fsm/command"
	"penstock/node/deadletter"
)

func (a channelAPI) pause(r *http.Request) (any, *problem) {
	return a.setPaused(r, "emitter.pause", true)
}
func (a channelAPI) resume(r *http.Request) (any, *problem) {
	return a.setPaused(r, "emitter.resume", false)
}

func (a channelAPI) setPaused(r *http.Request, action string, paused bool) (any, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	var req struct {
		Reason string `json:"reason"`
	}
	prob := readJSON(r, &req)
	channel, emitter := r.PathValue("channel"), r.PathValue("emitter")
	act := actOf(r, action, req.Reason, pathTargets(r)...)
	if prob = cmp.Or(prob, checkReason(req.Reason, maxReason)); prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return nil, prob
	}
	ch, prob := a.localChannel(channel)
	if prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	e, ok := a.deps.Machine.EmitterNamed(ch.Index, emitter)
	if !ok {
		return nil, a.reject(ctx, act, noSuchEmitter(deadletter.UnknownEmitter(ch, emitter).Error()))
	}
	answer := map[string]any{"channel": channel, "emitter": emitter, "paused": paused}
	if e.Paused == paused {
		return answer, nil
	}
	return answer, a.audited(ctx, act, "", func() *problem {
		result, prob := a.commitPlain(ctx, command.EmitterPause{EmitterRef: e.EmitterRef, Paused: paused})
		if prob == nil && result.Status != command.OK {
			return noSuchEmitter("the emitter was removed during the request")
		}
		return prob
	})
}

func noSuchEmitter(detail string) *problem {
	return newProblem(http.StatusNotFound, kindNotFound, "no such emitter", detail).notCommitted()
}
