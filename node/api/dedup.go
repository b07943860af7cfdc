package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
)

func dedupOf(d fsm.DedupInfo) apitype.Dedup {
	return apitype.Dedup{Bytes: d.Bytes, Rejecting: d.Rejecting, Bound: d.Bound}
}

func channelDedupOf(c fsm.ChannelInfo) apitype.ChannelDedup {
	window := apitype.Duration(time.Duration(max(c.DedupWindow, 0)).Truncate(time.Millisecond))
	return apitype.ChannelDedup{
		Keys:      c.DedupKeys,
		Bytes:     c.DedupBytes,
		Window:    window,
		Shortened: c.DedupWindow < int64(c.Spec.Dedup.Window),
		Full:      c.DedupFull,
	}
}

// boundDedup changes the cluster's limit on the memory for producer ids.
func (a clusterAPI) boundDedup(r *http.Request, in body[apitype.DedupRequest]) (apitype.Dedup, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, "cluster.dedup", r.URL.Query().Get("reason"))
	if prob := cmp.Or(prob, checkReason(action.Reason, maxActionReason)); prob != nil {
		return apitype.Dedup{}, a.reject(ctx, action, prob)
	}

	if prob := a.readIndex(ctx); prob != nil {
		return apitype.Dedup{}, prob
	}
	if now := a.machine.Dedup(); req.Bound > 0 && now.Bound == uint64(req.Bound) {
		return dedupOf(now), nil
	}

	prob = a.audited(ctx, action, req.Bound.String(), func() *problem { return a.commitBound(ctx, req.Bound) })
	return dedupOf(a.machine.Dedup()), prob
}

func (a clusterAPI) commitBound(ctx context.Context, bound apitype.Size) *problem {
	cmd := command.DedupBound{Bytes: uint64(bound)}
	result, prob := a.commitPlain(ctx, cmd)
	if prob != nil {
		return prob
	}
	switch {
	case result.Status == command.Malformed:
		return badRequest("bound: " + result.Message).notCommitted()
	case result.Status != command.OK:
		return newProblem(http.StatusConflict, apitype.KindConflict, "bound not changed", result.Message).notCommitted()
	}

	// The change is committed even if catching up fails.
	_ = a.readIndex(ctx)
	return nil
}
