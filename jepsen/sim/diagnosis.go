package main

import (
	"errors"
	"net/url"
	"slices"

	"penstock/client/apitype"
	"penstock/jepsen/history"
)

// retryEmitter must break no promise: it only ends waits that Penstock chose itself.
func retryEmitter(a *action) {
	c, _ := a.channel()
	var result apitype.Retried
	if a.post(a.ctx, "/v1/emitters/"+c.Name+"/"+a.Target+"/retry", apitype.ReasonRequest{Reason: a.reason()}, &result) == nil {
		a.confirm("%+v", result)
	}
}

// discardGroup gives up one group of dead letters, as far as it was counted.
func discardGroup(a *action) {
	c, _ := a.channel()
	var all apitype.Groups
	err := a.anyClient().GetJSON(a.ctx, "/v1/dlq/groups", url.Values{"channel": {c.Name}, "emitter": {a.Target}, "state": {pick(a.dice, "dead", "poison")}}, &all)
	if err != nil || len(all.Groups) == 0 {
		return
	}
	g := pick(a.dice, all.Groups...)
	record := a.record(history.Discard)
	record.Events = int(g.Events)
	var result apitype.Discarded
	err = a.post(a.ctx, "/v1/dlq/discard/selected", apitype.DiscardRequest{Selector: g.Selector(), AtMost: g.Events, Reason: a.reason()}, &result)
	if !errors.Is(err, errUnknown) {
		record.To = a.clock.Now()
	}
	if err == nil && result.Selected > g.Events {
		a.violation(a.Target, "a group of %d events selected %d", g.Events, result.Selected)
	}
	if err == nil && result.Discarded > 0 {
		record.Reason = a.reason()
		a.confirm("%d discarded", result.Discarded)
	}
}

// diagnose asks one node what is wrong. If the emitter's ledger stays the same meanwhile, the responses must agree with it.
func diagnose(a *action) {
	c, _ := a.channel()
	var (
		before, after apitype.Ledger
		groups        apitype.Groups
		status        apitype.Status
	)
	node, local := a.anyClient(), url.Values{"stale": {"1"}}
	if errors.Join(
		node.GetJSON(a.ctx, "/v1/channels/"+c.Name+"/ledger", local, &before),
		node.GetJSON(a.ctx, "/v1/dlq/groups", url.Values{"channel": {c.Name}, "emitter": {a.Target}, "stale": {"1"}}, &groups),
		node.GetJSON(a.ctx, "/v1/status", nil, &status),
		node.GetJSON(a.ctx, "/v1/history", url.Values{"last": {"15m"}}, new(apitype.History)),
		node.GetJSON(a.ctx, "/v1/channels/"+c.Name+"/ledger", local, &after),
	) != nil {
		return
	}
	i := slices.IndexFunc(before.Emitters, func(row apitype.LedgerRow) bool { return row.Emitter == a.Target && !row.Removed })
	if i < 0 || !slices.Contains(after.Emitters, before.Emitters[i]) || before.AppliedIndex != after.AppliedIndex {
		return
	}
	row := before.Emitters[i]
	if groups.Events != row.Dead+row.Poison+row.Parked {
		a.violation(a.Target, "its groups have %d events, and its ledger is %+v", groups.Events, row)
	}
	for kind, n := range map[string]uint64{"dead-letters": row.Dead, "poison": row.Poison, "keys-parked": row.Parked} {
		found := slices.ContainsFunc(status.Findings, func(f apitype.Finding) bool { return f.Kind == kind && f.Emitter == a.Target })
		if found != (n > 0) {
			a.violation(a.Target, "the finding %s is there: %v, and its ledger is %+v", kind, found, row)
		}
	}
	a.confirm("%s", status.Headline)
}
