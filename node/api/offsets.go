package api

import (
	"encoding/hex"
	"fmt"
	"net/http"

	"penstock/event"
)

type offsetAnswer struct {
	Source    string `json:"source"`
	Partition string `json:"partition"`
	Position  uint64 `json:"position"`
	Record    uint64 `json:"record"`
	Closed    bool   `json:"closed"`
	// Hex is the 24 bytes as they are stored.
	Hex string `json:"hex"`
}

func offsetAnswerOf(o event.Offset) offsetAnswer {
	return offsetAnswer{
		Source: o.Source, Partition: o.Partition, Position: o.Position, Record: o.Record, Closed: o.Closed,
		Hex: hex.EncodeToString(o.SourceOffset.Append(nil)),
	}
}

func (a channelAPI) offsets(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return nil, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return nil, prob
	}
	out, visible := []offsetAnswer{}, callerOf(ctx).visibleSources()
	for _, o := range a.deps.Machine.Offsets(ch.Name) {
		if !visible.Contains(o.Source) {
			continue
		}
		out = append(out, offsetAnswerOf(event.Offset{Source: o.Source, Partition: o.Partition, SourceOffset: o.Offset}))
	}
	if !a.channelExists(ch.Index) {
		return nil, deleted()
	}
	return map[string]any{"offsets": out}, nil
}

// offset answers 404 if the source has no offset, so that a client cannot mistake that for offset 0.
func (a channelAPI) offset(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return nil, prob
	}
	source, partition := r.PathValue("source"), r.PathValue("partition")
	if err := callerOf(ctx).visibleSources().Check(&event.Offset{Source: source}, nil); err != nil {
		return nil, a.notAllowed(err)
	}
	o, ok := a.deps.Machine.Offset(ch.Name, source, partition)
	if !a.channelExists(ch.Index) { // the result may belong to a new channel with the same name
		return nil, deleted()
	}
	if !ok {
		return nil, newProblem(http.StatusNotFound, kindNotFound, "no offset",
			fmt.Sprintf("nothing was committed for source %.128q, partition %.128q", source, partition))
	}
	return offsetAnswerOf(event.Offset{Source: source, Partition: partition, SourceOffset: o}), nil
}
