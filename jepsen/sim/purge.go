package main

import (
	"time"

	"penstock/client/apitype"
	"penstock/jepsen/history"
)

// purgeable leaves out the channels with expiry, because the checkers could not tell a purge from an early expiry.
func purgeable(p plan) []string {
	return p.emitters(func(c channel, _ emitter) bool { return !c.expires() })
}

func purgeAll(a *action) {
	a.purge("")
	a.maybeReplayRange()
}

func purgeType(a *action) {
	a.pauseAnd(func() { a.purge(pick(a.dice, types...)) })
	a.maybeReplayRange()
}

// maybeReplayRange often follows a purge with a replay, because two steps of a plan seldom meet at one emitter.
func (a *action) maybeReplayRange() {
	if c, i := a.channel(); c.takesReplays(c.Emitters[i]) && a.oneIn(2) {
		replayDelivered(a)
	}
}

// purge counts the target's pending events of a type, or all of them, and discards those a moment later.
func (a *action) purge(eventType string) {
	c, _ := a.channel()
	began := a.clock.Now()
	request := apitype.PurgeRequest{PendingSelector: apitype.PendingSelector{Type: eventType}, DryRun: true}
	counted, err := a.takePurgeSteps(c.Name, request)
	if err != nil || counted.Discarded+counted.Kept == 0 {
		return
	}

	record := a.record(history.Purge)
	record.From = began
	record.Counted = a.clock.Now()
	record.Type = eventType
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
