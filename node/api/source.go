package api

import (
	"context"
	"net/http"

	"penstock/node/ingest/source"
)

// Sources reports on the sources of a channel. See source.Service.
type Sources interface {
	Status(ctx context.Context, channel string) []source.Status
}

// sources also answers for a deleted channel, for as long as one of its sources awaits its cleanup.
func (a channelAPI) sources(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	all := a.deps.Sources.Status(ctx, r.PathValue("channel"))
	if _, prob := a.localChannel(r.PathValue("channel")); prob != nil && len(all) == 0 {
		return nil, prob
	}
	return map[string]any{"sources": all}, nil
}
