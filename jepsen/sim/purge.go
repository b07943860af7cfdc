package main

import (
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// purgeable leaves out the channels with expiry, because the checkers could not tell a purge from an early expiry.
func purgeable(p plan) []string {
	return p.emitters(func(c channel, _ emitter) bool { return !c.expires() })
}

func purgeAll(a *action) {
	a.purge(apitype.PendingSelector{}, "")
	a.maybeReplayRange()
}

func purgeType(a *action) {
	a.pauseAnd(func() { a.purge(apitype.PendingSelector{Type: pick(a.dice, types...)}, "") })
	a.maybeReplayRange()
}

// purgeableByName prefers the emitters that are likely to have parked events or dead letters.
func purgeableByName(p plan) []string {
	likely := p.emitters(func(c channel, _ emitter) bool { return !c.expires() && (c.Invalid || len(c.Troubles) > 0) })
	return append(purgeable(p), slices.Repeat(likely, 3)...)
}

func purgeKey(a *action) {
	a.pauseAnd(func() {
		if e, ok := a.findUnfinished(); ok && e.Key != "" {
			a.purge(apitype.PendingSelector{Key: e.Key}, "")
		}
	})
	a.maybeReplayRange()
}

func purgeOne(a *action) {
	a.pauseAnd(func() {
		if e, ok := a.findUnfinished(); ok {
			a.purge(apitype.PendingSelector{Position: e.Position}, e.Source+" "+e.ID)
		}
	})
	a.maybeReplayRange()
}

// findUnfinished searches for an event that the target has not finished, and usually for a parked one first.
func (a *action) findUnfinished() (apitype.FoundEvent, bool) {
	c, _ := a.channel()
	for _, state := range []string{pick(a.dice, "parked", "parked", "dead", "poison"), "pending"} {
		query := url.Values{"emitter": {a.Target}, "delivery": {state}}
		response := a.anyClient().Do(a.ctx, http.MethodGet, "/v1/channels/"+c.Name+"/search", query, "", nil)

		var found apitype.SearchResult
		if response.Outcome == client.Done && json.Unmarshal(response.Body, &found) == nil && len(found.Events) > 0 {
			return pick(a.dice, found.Events...), true
		}
	}
	return apitype.FoundEvent{}, false
}

// maybeReplayRange often follows a purge with a replay, because two steps of a plan seldom meet at one emitter.
func (a *action) maybeReplayRange() {
	if c, i := a.channel(); c.takesReplays(c.Emitters[i]) && a.oneIn(2) {
		replayDelivered(a)
	}
}

// purge counts the target's selected events, and discards those a moment later. event names the one at the selector's position.
func (a *action) purge(selector apitype.PendingSelector, event string) {
	c, _ := a.channel()
	began := a.clock.Now()
	request := apitype.PurgeRequest{PendingSelector: selector, DryRun: true}
	counted, err := a.takePurgeSteps(c.Name, request)
	if err != nil || counted.Discarded+counted.Kept == 0 {
		return
	}

	record := a.record(history.Purge)
	record.From = began
	record.Counted = a.clock.Now()
	record.Type, record.Key, record.Event = selector.Type, selector.Key, event
	record.Events = int(counted.Discarded + counted.Kept)

	// Later events arrive while the operator reads the question, and may join the last batch.
	time.Sleep(a.upTo(time.Second))

	request.DryRun = false
	request.Cursor = counted.Start
	request.Reason = a.reason()
	purged, err := a.takePurgeSteps(c.Name, request)
	if err != nil {
		return
	}

	record.To = a.clock.Now()
	record.Kept = purged.Kept > 0
	if record.Kept {
		a.reach(purgeKeptBatch)
	}
	if purged.Discarded > 0 {
		record.Reason = a.reason()
		a.confirm("%d discarded, %d kept", purged.Discarded, purged.Kept)
	}
}

func (a *action) takePurgeSteps(channel string, request apitype.PurgeRequest) (total apitype.Purged, _ error) {
	for {
		var step apitype.Purged
		if err := a.post(a.ctx, "/v1/emitters/"+channel+"/"+a.Target+"/purge", request, &step); err != nil {
			return total, err
		}

		total.Discarded += step.Discarded
		total.Kept += step.Kept
		total.Start = step.Start
		if step.Next == "" {
			return total, nil
		}
		request.Cursor = step.Next
	}
}
