package api

import (
	"context"
	"net/http"

	"penstock/client/apitype"
)

// sourceAPI shows and repairs sources and their offsets.
type sourceAPI struct {
	*backend
	publisher OffsetsPublisher
	running   Sources
}

// Sources reports on the sources of a channel. See source.Service.
type Sources interface {
	Status(ctx context.Context, channel string, consumer bool) []apitype.Source
}

// sources lists a channel's sources. It also works for a deleted channel, as long as one of its sources still awaits
// cleanup.
func (a sourceAPI) sources(r *http.Request) (apitype.SourceList, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.SourceList{}, prob
	}

	all := a.running.Status(ctx, r.PathValue("channel"), a.mayConsume(r, r.PathValue("channel")))
	if _, prob := a.localChannel(r.PathValue("channel")); prob != nil && len(all) == 0 {
		return apitype.SourceList{}, prob
	}
	return apitype.SourceList{Sources: all}, nil
}
