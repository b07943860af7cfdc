package api

import (
	"encoding/hex"
	"fmt"
	"net/http"
	"slices"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
)

func offsetResponseOf(o event.Offset) apitype.Offset {
	return apitype.Offset{
		Source:       o.Source,
		Partition:    o.Partition,
		SourceOffset: apitype.SourceOffset(o.SourceOffset),
		Hex:          hex.EncodeToString(o.SourceOffset.Append(nil)),
	}
}

func (a sourceAPI) offsets(r *http.Request) (list[apitype.OffsetList], *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return list[apitype.OffsetList]{}, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return list[apitype.OffsetList]{}, prob
	}

	if prob := waitForCore(ctx); prob != nil {
		return list[apitype.OffsetList]{}, prob
	}
	visible := callerOf(ctx).visibleSources()
	rows := slices.DeleteFunc(a.machine.Offsets(ch.Name), func(o fsm.SourceOffset) bool { return !visible.Contains(o.Source) })
	if !a.channelExists(ch.Index) {
		return list[apitype.OffsetList]{}, deleted()
	}

	return listOf(apitype.OffsetList{Offsets: []apitype.Offset{}}, rows, func(o fsm.SourceOffset) apitype.Offset {
		return offsetResponseOf(event.Offset{Source: o.Source, Partition: o.Partition, SourceOffset: o.Offset})
	}), nil
}

// offset returns 404 if the source has no offset, so that a client cannot mistake that for offset 0.
func (a sourceAPI) offset(r *http.Request) (apitype.Offset, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.Offset{}, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return apitype.Offset{}, prob
	}

	source, partition := r.PathValue("source"), r.PathValue("partition")
	if err := callerOf(ctx).visibleSources().Check(&event.Offset{Source: source}, nil); err != nil {
		return apitype.Offset{}, notAllowed(err)
	}

	o, ok := a.machine.Offset(ch.Name, source, partition)
	if !a.channelExists(ch.Index) { // the result may belong to a new channel with the same name
		return apitype.Offset{}, deleted()
	}
	if !ok {
		return apitype.Offset{}, newProblem(http.StatusNotFound, apitype.KindNotFound, "no offset",
			fmt.Sprintf("nothing was committed for source %.128q, partition %.128q", source, partition))
	}
	return offsetResponseOf(event.Offset{Source: source, Partition: partition, SourceOffset: o}), nil
}
