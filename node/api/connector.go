package api

import (
	"context"
	"net/http"

	"penstock/client/apitype"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/node/audit"
)

// verifyPlugins rejects a spec that its new or changed plugins cannot serve.
func (a channelAPI) verifyPlugins(ctx context.Context, want *spec.Channel) *problem {
	// Release the core, because the plugins may be slow.
	cores.Leave(ctx)

	have, _ := a.machine.Channel(want.Name)
	err := a.plugins.verify(ctx, &have.Spec, want)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return newProblem(http.StatusServiceUnavailable, apitype.KindNotCommitted, "out of time", err.Error()).notCommitted()
	}
	return badSpec(err.Error())
}

// checkConnectors tries the plugins of the spec in the body, or else of the stored channel. It is audited, because a
// plugin sends secrets to the addresses in that spec.
func (a channelAPI) checkConnectors(r *http.Request, in body[spec.Channel]) (apitype.ConnectorCheck, *problem) {
	text, prob := in.bytes()
	if prob != nil {
		return apitype.ConnectorCheck{}, prob
	}

	ctx, cancel := a.changeContext(r)
	defer cancel()

	channel, prob := a.specToCheck(ctx, r.PathValue("channel"), text)
	if prob != nil {
		return apitype.ConnectorCheck{}, prob
	}

	out := apitype.ConnectorCheck{Channel: channel.Name, Node: a.nodeID}
	action := actionOf(r, audit.ConnectorCheck, "", pathTargets(r)...)
	action.Changes = channel.AuditedPlugins()
	prob = a.audited(ctx, action, "", func() *problem {
		out.Findings = a.plugins.check(ctx, &channel)
		return nil
	})
	return out, prob
}

func (a channelAPI) specToCheck(ctx context.Context, name string, text []byte) (spec.Channel, *problem) {
	if len(text) == 0 {
		ch, prob := a.latestChannel(ctx, name)
		return ch.Spec, prob
	}

	if prob := waitForCore(ctx); prob != nil {
		return spec.Channel{}, prob
	}
	defer cores.Leave(ctx) // the caller then waits for plugins

	channel, err := channelSpec(name, text)
	if err != nil {
		return channel, badSpec(err.Error())
	}
	return channel, nil
}
