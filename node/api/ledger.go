package api

import "net/http"

type ledgerAnswer struct {
	Channel      string      `json:"channel"`
	AppliedIndex uint64      `json:"applied_index"`
	Accepted     uint64      `json:"accepted"`
	Duplicates   uint64      `json:"duplicates"`
	Balanced     bool        `json:"balanced"`
	Emitters     []ledgerRow `json:"emitters"`
}

// ledgerRow counts one emitter's deliveries since its start. Accepted is the sum of the next seven fields (P3).
type ledgerRow struct {
	Emitter   string `json:"emitter"`
	Owner     string `json:"owner"`
	Epoch     uint64 `json:"epoch"`
	Accepted  uint64 `json:"accepted"`
	Delivered uint64 `json:"delivered"`
	Filtered  uint64 `json:"filtered"`
	Dead      uint64 `json:"dead"`
	Poison    uint64 `json:"poison"`
	Discarded uint64 `json:"discarded"`
	Lost      uint64 `json:"lost"`
	Pending   uint64 `json:"pending"`
	Balanced  bool   `json:"balanced"`
	Paused    bool   `json:"paused,omitempty"`   // by an operator
	Draining  bool   `json:"draining,omitempty"` // takes no new events
	Removed   bool   `json:"removed,omitempty"`  // no longer in the spec; the counts are final
}

// ledger returns a channel's counts. All of them belong to the same applied index (I5).
func (a channelAPI) ledger(r *http.Request) (any, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()
	if prob := a.fresh(ctx, r); prob != nil {
		return nil, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return nil, prob
	}
	applied := a.deps.Cluster.Applied() // read first, so that the ledger is at least this recent
	l, ok := a.deps.Machine.LedgerOf(ch.Name)
	if !ok || !a.channelExists(ch.Index) {
		return nil, deleted()
	}
	out := ledgerAnswer{Channel: ch.Name, AppliedIndex: max(l.AppliedIndex, applied), Accepted: l.Accepted, Duplicates: l.Duplicates, Balanced: true, Emitters: []ledgerRow{}}
	for _, e := range l.Rows {
		row := ledgerRow{
			Emitter: e.Emitter, Owner: e.Owner, Epoch: e.Epoch, Accepted: e.Accepted, Delivered: e.Delivered, Dead: e.Dead,
			Poison: e.Poison, Discarded: e.Discarded, Lost: e.Lost, Filtered: e.Filtered, Pending: e.Pending,
			Balanced: e.Balanced(), Paused: e.Paused, Draining: e.Draining, Removed: e.Removed,
		}
		out.Balanced = out.Balanced && row.Balanced
		out.Emitters = append(out.Emitters, row)
	}
	return out, nil
}
