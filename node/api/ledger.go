package api

import (
	"net/http"

	"penstock/client/apitype"
	"penstock/node/diagnose"
)

// ledger returns a channel's counts. All of them belong to the same applied index (I5).
func (a channelAPI) ledger(r *http.Request) (none apitype.Ledger, _ *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return none, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return none, prob
	}
	applied := a.deps.Cluster.Applied() // read first, so that the ledger is at least this recent
	l, ok := a.deps.Machine.LedgerOf(ch.Name)
	if !ok || !a.channelExists(ch.Index) {
		return none, deleted()
	}
	out := apitype.Ledger{
		Channel: ch.Name, AppliedIndex: max(l.AppliedIndex, applied), Accepted: l.Accepted, Duplicates: l.Duplicates,
		Balanced: true, Emitters: []apitype.LedgerRow{},
	}
	for _, e := range l.Rows {
		row, _ := diagnose.LedgerRow(a.deps.Machine, ch.Index, e)
		out.Balanced = out.Balanced && row.Balanced
		out.Emitters = append(out.Emitters, row)
	}
	return out, nil
}
