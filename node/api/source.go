package api

import (
	"context"
	"errors"
	"net/http"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/cores"
	"penstock/node/ingest/intake"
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

// Limits returns the current limits of ingest.
func (a *API) Limits() event.Limits { return a.config().Limits.WithDefaults() }

// EncodeRecords gives the records of a source the checks of an ingest request, and appends them to dst as an event
// batch. Invalid records become poison. An error means that the channel or the node has no room at the moment.
func (a *API) EncodeRecords(ctx context.Context, dst []byte, ch fsm.ChannelInfo, records []event.Event) ([]byte, error) {
	if prob := (ingestAPI{backend: a.backend}).checkCapacity(ch); prob != nil {
		return nil, errors.New(prob.Detail)
	}
	ctx = cores.Begin(ctx, a.cores, "sources of "+ch.Name)
	defer cores.Leave(ctx)
	if err := cores.Spend(ctx, int(bytesOf(records))); err != nil {
		return nil, err
	}
	checked, poison, err := a.intake.Check(ctx, ch, records, intake.KeepInvalid)
	if err != nil {
		return nil, err
	}
	key, _ := a.deps.Machine.HashKey() // it is set before the first channel
	return event.EncodeRequest(dst, event.RequestHeader{ChannelIndex: ch.Index, SpecVersion: ch.Version}, key, checked, poison)
}
