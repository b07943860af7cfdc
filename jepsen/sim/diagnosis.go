package main

import (
	"context"
	"errors"
	"math"
	"net/http"
	"net/url"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// retryEmitter asks an emitter to retry now, which also resends its rejected and exhausted parked events.
func retryEmitter(a *action) {
	c, _ := a.channel()
	if result, err := a.retry(a.ctx, c.Name, a.Target, a.reason()); err == nil {
		a.confirm("%+v", result)
	}
}

// retry retries an emitter, and records that for the checkers.
func (r *run) retry(ctx context.Context, channel, emitter, reason string) (result apitype.Retried, err error) {
	record := &history.Action{Kind: history.Retry, From: r.clock.Now(), To: math.MaxInt64, Channel: channel, Emitter: emitter}
	r.operator.mu.Lock()
	r.actions = append(r.actions, record)
	r.operator.mu.Unlock()

	err = r.post(ctx, "/v1/emitters/"+channel+"/"+emitter+"/retry", apitype.ReasonRequest{Reason: reason}, &result)
	if !errors.Is(err, errUnknown) {
		record.To = r.clock.Now()
	}
	return result, err
}

// resendHeld retries the emitters that have rejected or exhausted parked events, as an operator does after fixing the
// destination. The other emitters must recover by themselves.
func (r *run) resendHeld(ctx context.Context, channel string) {
	parked, _ := r.anyClient().AllDeadLetters(ctx, url.Values{"channel": {channel}, "state": {"parked"}})

	retried := map[string]bool{}
	for _, d := range parked {
		if d.Exhausted && !slices.Contains(r.final.Exhausted, d) {
			r.reach(parkedExhausted)
			r.final.Exhausted = append(r.final.Exhausted, d)
		}
		if (d.Rejected || d.Exhausted) && !retried[d.Emitter] {
			retried[d.Emitter] = true
			_, _ = r.retry(ctx, channel, d.Emitter, "the end") // resolve tries again
		}
	}
}

// discardGroup discards one group of dead letters, up to the number of events that was listed for it.
func discardGroup(a *action) {
	c, _ := a.channel()
	var all apitype.Groups
	err := a.anyClient().GetJSON(a.ctx, "/v1/dlq/groups", url.Values{
		"channel": {c.Name},
		"emitter": {a.Target},
		"state":   {pick(a.dice, "dead", "poison")},
	}, &all)
	if err != nil || len(all.Groups) == 0 {
		return
	}

	g := pick(a.dice, all.Groups...)
	if g.Selector == nil {
		return
	}

	record := a.record(history.Discard)
	record.Events = int(g.Events)

	var result apitype.Discarded
	err = a.post(a.ctx, "/v1/dlq/discard/selected", apitype.DiscardRequest{
		Selector: *g.Selector,
		AtMost:   g.Events,
		Reason:   a.reason(),
	}, &result)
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
	a.checkDamageFindings(a.ctx, pick(a.dice, a.run.hosts...))

	c, _ := a.channel()
	var (
		before, after apitype.Ledger
		groups        apitype.Groups
		status        apitype.Status
	)
	node := a.anyClient()
	local := url.Values{"stale": {"1"}}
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
		found := slices.ContainsFunc(status.Findings, func(f apitype.Finding) bool {
			return f.Kind == kind && f.Emitter == a.Target
		})
		if found != (n > 0) {
			a.violation(a.Target, "the finding %s is there: %v, and its ledger is %+v", kind, found, row)
		}
	}

	a.confirm("%s", status.Headline)
}

// monitor reads from one node what an operator needs most during a fault, again and again. The node's own state is enough
// for that, so it must respond whatever has happened to the others.
func monitor(a *action) {
	c, _ := a.channel()
	node := a.anyClient()

	responses := 0
	for end := time.Now().Add(a.For); ; time.Sleep(max(2*time.Second, a.For/10)) {
		for _, path := range []string{"/metrics", "/v1/status"} {
			response, hangs := getPromptly(a.ctx, node, path)
			switch {
			case hangs:
				a.violation(node.Node, "it runs, but has not responded to %s within %v", path, scrapeTimeout)
			case response.Outcome == client.Done:
				responses++
			case response.Status == http.StatusInternalServerError:
				a.violation(node.Node, "%s: %s", path, response.Error())
			}
		}

		// A search reads the disk, so it may take long.
		query := url.Values{"stale": {"1"}, "emitter": {a.Target}, "delivery": {pick(a.dice, apitype.SearchStates()...)}}
		response := node.Do(a.ctx, http.MethodGet, "/v1/channels/"+c.Name+"/search", query, "", nil)
		if response.Status == http.StatusInternalServerError {
			a.violation(node.Node, "search: %s", response.Error())
		}

		if time.Now().After(end) {
			break
		}
	}

	if responses > 0 {
		a.confirm("%d responses", responses)
	}
}

// scrapeTimeout is below the default scrape timeout of Prometheus.
const scrapeTimeout = 8 * time.Second

// getPromptly reports a hang only if the node has responded to /healthz each second meanwhile. Otherwise a fault of its
// machine explains the wait.
func getPromptly(ctx context.Context, node *client.Client, path string) (_ client.Response, hangs bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	done := make(chan client.Response, 1)
	go func() {
		done <- node.Do(ctx, http.MethodGet, path, nil, "", nil)
		cancel()
	}()

	for range scrapeTimeout / time.Second {
		began := time.Now()
		healthy := node.Do(ctx, http.MethodGet, "/healthz", nil, "", nil).Outcome == client.Done
		if !healthy || time.Since(began) > time.Second || !loop.Sleep(ctx, time.Second) {
			return <-done, false
		}
	}
	return client.Response{}, true
}
