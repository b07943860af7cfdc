package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// dedupAnswer is the memory of producer ids over all channels. It is the same on every node at the same index.
type dedupAnswer struct {
	Bytes         uint64 `json:"bytes"`
	RefusingBytes uint64 `json:"refusing_bytes"` // the part used by channels with on_full: refuse
	BoundBytes    uint64 `json:"bound_bytes"`    // 0 until every member supports the bound
}

func dedupOf(d fsm.DedupInfo) dedupAnswer {
	return dedupAnswer{Bytes: d.Bytes, RefusingBytes: d.Refusing, BoundBytes: d.Bound}
}

// channelDedup describes the producer ids that a channel remembers.
type channelDedup struct {
	Keys  uint64 `json:"keys"`
	Bytes uint64 `json:"bytes"`
	// Window is the effective dedup window. It is shorter than the spec's if ids had to be dropped early.
	Window    spec.Duration `json:"window"`
	Shortened bool          `json:"shortened"`
	// Full is the used fraction of the channel's share, from 0 to 1.
	Full float64 `json:"full"`
}

func channelDedupOf(c fsm.ChannelInfo) channelDedup {
	window := spec.Duration(max(c.DedupWindow, 0)) / spec.Duration(time.Millisecond) * spec.Duration(time.Millisecond)
	return channelDedup{
		Keys: c.DedupKeys, Bytes: c.DedupBytes, Window: window, Shortened: c.DedupWindow < int64(c.Spec.Dedup.Window), Full: c.DedupFull,
	}
}

// boundDedup changes the cluster's limit on the memory for producer ids.
func (a clusterAPI) boundDedup(r *http.Request) (any, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()
	var req struct {
		Bound spec.Size `json:"bound"`
	}
	act := actOf(r, "cluster.dedup", r.URL.Query().Get("reason"))
	if prob := cmp.Or(readJSON(r, &req), checkReason(act.Reason, maxActReason)); prob != nil {
		return nil, a.reject(ctx, act, prob)
	}
	if prob := a.readIndex(ctx); prob != nil {
		return nil, prob
	}
	if now := a.deps.Machine.Dedup(); req.Bound > 0 && now.Bound == uint64(req.Bound) {
		return dedupOf(now), nil
	}
	prob := a.audited(ctx, act, req.Bound.String(), func() *problem { return a.commitBound(ctx, req.Bound) })
	return dedupOf(a.deps.Machine.Dedup()), prob
}

func (a clusterAPI) commitBound(ctx context.Context, bound spec.Size) *problem {
	cmd := command.DedupBound{Bytes: uint64(bound)}
	if prob := a.requireEnabled(cmd, "bound not changed"); prob != nil {
		return prob
	}
	switch result, prob := a.commitPlain(ctx, cmd); {
	case prob != nil:
		return prob
	case result.Status == command.Malformed:
		return badRequest("bound: " + result.Message).notCommitted()
	case result.Status != command.OK:
		return newProblem(http.StatusConflict, kindConflict, "bound not changed", result.Message).notCommitted()
	}
	_ = a.readIndex(ctx) // the change is committed even if this fails
	return nil
}
