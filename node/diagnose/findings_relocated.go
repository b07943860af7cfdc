package diagnose

import (
	"strings"

	"penstock/client/apitype"
)

// relocatedFinding reports an emitter that works since it has left another node, because the move hides that node's fault.
func (v *view) relocatedFinding(e *emitter) (apitype.Finding, bool) {
	r, ok := v.relocated[e.ref]
	if !ok || r.WorksFrom != e.Ledger.Owner {
		return apitype.Finding{}, false
	}

	failedFrom := strings.Join(r.FailedFrom, " and ")
	last := r.FailedFrom[len(r.FailedFrom)-1]
	return emitterMoved.of(apitype.Warning, apitype.Finding{
		Title:       e.String() + " failed from " + failedFrom + ", works from " + r.WorksFrom,
		Node:        last,
		Cause:       "The last attempt from " + last + " failed: " + r.Reason,
		Consequence: "Its events are being delivered, but fewer nodes may be able to take over if " + r.WorksFrom + " stops.",
		Remedy: "Check the network, DNS and secrets on " + failedFrom + ", and the destination's allowlist. " +
			"The destination may also simply have recovered during the move, so this warning ends after ten minutes.",
		Command: "penstock emitter show " + e.String(),
	}), true
}
