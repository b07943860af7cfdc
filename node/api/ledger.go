package api

import (
	"net/http"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/diagnose"
)

// ledgerAPI accounts for the events of channels.
type ledgerAPI struct{ *backend }

// ledger returns a channel's counts. All of them belong to the same applied index (I5).
func (a ledgerAPI) ledger(r *http.Request) (apitype.Ledger, *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.Ledger{}, prob
	}
	ch, prob := a.channelOfPath(ctx, r)
	if prob != nil {
		return apitype.Ledger{}, prob
	}

	out, ok := a.ledgerOf(ch)
	if !ok {
		return apitype.Ledger{}, deleted()
	}
	return out, nil
}

// ledgers returns the ledger of every channel. It leaves out a channel that is deleted while the client reads.
func (a ledgerAPI) ledgers(r *http.Request) (list[apitype.LedgerList], *problem) {
	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return list[apitype.LedgerList]{}, prob
	}
	if prob := waitForCore(ctx); prob != nil {
		return list[apitype.LedgerList]{}, prob
	}

	channels := a.machine.Channels()
	return list[apitype.LedgerList]{apitype.LedgerList{Ledgers: []apitype.Ledger{}}, func(yield func(any) bool) {
		for _, ch := range channels {
			if l, ok := a.ledgerOf(ch); ok && !yield(l) {
				return
			}
		}
	}}, nil
}

// ledgerOf returns a channel's ledger, or false if the channel was deleted.
func (a ledgerAPI) ledgerOf(ch fsm.ChannelInfo) (apitype.Ledger, bool) {
	// Read the applied index first, so that the ledger is at least this recent.
	applied := a.cluster.Applied()
	l, ok := a.machine.LedgerOf(ch.Name)
	if !ok || !a.channelExists(ch.Index) {
		return apitype.Ledger{}, false
	}

	out := apitype.Ledger{
		Channel:      ch.Name,
		AppliedIndex: max(l.AppliedIndex, applied),
		Accepted:     l.Accepted,
		Duplicates:   l.Duplicates,
		Balanced:     true,
		Emitters:     []apitype.LedgerRow{},
	}
	for _, e := range l.Rows {
		row, _ := diagnose.LedgerRow(a.machine, ch.Index, e)
		out.Balanced = out.Balanced && row.Balanced
		out.Emitters = append(out.Emitters, row)
	}
	return out, true
}
