package api

import (
	"context"
	"net/http"

	"penstock/client/apitype"
)

// Sources reports on the sources of a channel. See source.Service.
type Sources interface {
	Status(ctx context.Context, channel string, consumer bool) []apitype.Source
}

// sources lists a channel's sources. It also works for a deleted channel, as long as one of its sources still awaits
// cleanup.
func (a channelAPI) sources(r *http.Request) (apitype.SourceList, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.SourceList{}, prob
	}

	all := a.deps.Sources.Status(ctx, r.PathValue("channel"), a.mayConsume(r, r.PathValue("channel")))
	if _, prob := a.localChannel(r.PathValue("channel")); prob != nil && len(all) == 0 {
		return apitype.SourceList{}, prob
	}
	return apitype.SourceList{Sources: all}, nil
}
