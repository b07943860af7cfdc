package api

import (
	"context"
	"io"
	"net/http"

	"penstock/internal/cores"
	"penstock/internal/spec"
	"penstock/node/connector"
)

// verifyPlugins refuses a spec that its new or changed plugins cannot serve.
func (a channelAPI) verifyPlugins(ctx context.Context, want *spec.Channel) *problem {
	cores.Leave(ctx)
	have, _ := a.deps.Machine.Channel(want.Name)
	err := a.deps.Connectors.Verify(ctx, &have.Spec, want)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return newProblem(http.StatusServiceUnavailable, kindNotCommitted, "out of time", err.Error()).notCommitted()
	}
	return badSpec(err.Error())
}

// checkConnectors tries the plugins of the spec in the body, or else of the stored channel. It is audited, because a
// plugin sends secrets to the addresses in that spec.
func (a channelAPI) checkConnectors(r *http.Request) (any, *problem) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, bodyProblem(err).notCommitted()
	}
	ctx, cancel := a.changeContext(r)
	defer cancel()
	channel, prob := a.specToCheck(ctx, r.PathValue("channel"), body)
	if prob != nil {
		return nil, prob
	}
	var findings []connector.Finding
	prob = a.audited(ctx, actOf(r, "connector.check", "", pathTargets(r)...), "", func() *problem {
		findings = a.deps.Connectors.Check(ctx, &channel)
		return nil
	})
	return map[string]any{"channel": channel.Name, "node": a.deps.NodeID, "findings": findings}, prob
}

func (a channelAPI) specToCheck(ctx context.Context, name string, body []byte) (spec.Channel, *problem) {
	if len(body) == 0 {
		ch, prob := a.latestChannel(ctx, name)
		return ch.Spec, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return spec.Channel{}, prob
	}
	defer cores.Leave(ctx)
	channel, err := channelSpec(name, body)
	if err != nil {
		return channel, badSpec(err.Error())
	}
	return channel, nil
}
