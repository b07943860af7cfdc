package main

import (
	"context"
	"fmt"
	"slices"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// eventDiscard discards events that were named one by one. A failed event goes by the id of its dead letter. Any other pending
// event goes by a purge of its position, and that position then stands for it in the results.
type eventDiscard struct {
	eventFinder
	toPurge map[string]pendingEvent // by the id in the results
}

type pendingEvent struct {
	at       target
	position apitype.Position
}

func (a *app) discardEvents(ctx context.Context, f eventFinder, events []eventRef, r apitype.ActionRequest) error {
	d := eventDiscard{eventFinder: f, toPurge: map[string]pendingEvent{}}
	ids, err := findAll(ctx, events, d.find)
	if err != nil {
		return err
	}
	if err := d.confirmRelease(ctx, ids, r); err != nil {
		return err
	}

	action := discardByID
	action.do = func(_ *client.Client, ctx context.Context, r apitype.ActionRequest) (apitype.ActionResult, error) {
		return d.discard(ctx, r)
	}
	return a.runActionByID(ctx, action, ids, r)
}

// find returns the id by which an event is discarded. It fails if that needs a pause, so that nothing is left half done.
func (d eventDiscard) find(ctx context.Context, ref eventRef) (string, error) {
	if ref.isLetterID() {
		return d.letterID(ctx, ref)
	}

	// An event is usually pending at several emitters, so one that hasn't failed counts only at an emitter that was named.
	wanted := "dead, poison, parked or retrying (for another pending event, name its emitter)"
	if d.within.emitter != "" {
		wanted = "pending, dead or poison"
	}

	var found apitype.Delivery
	var event pendingEvent
	id, err := d.uniqueDeliveryID(ctx, ref, wanted, func(e apitype.ExplainedEvent, delivery apitype.Delivery) string {
		waits := delivery.State == "pending" && d.within.emitter != ""
		if delivery.DeadLetterID == "" && !waits {
			return ""
		}

		found, event = delivery, pendingEvent{target{e.Channel, delivery.Emitter}, e.Position}
		if delivery.State == "pending" {
			return e.Position.String()
		}
		return delivery.DeadLetterID
	})
	if err != nil || found.State != "pending" {
		return id, err
	}

	// Alone in its batch, a parked or retrying event needs neither a pause nor feature level 2.
	emitter, err := d.client.Emitter(ctx, event.at.channel, event.at.emitter)
	if err != nil {
		return "", err
	}
	alone := found.DeadLetterID != "" && found.StuckEvents <= 1
	if alone && !(emitter.Ledger.Stopped() && d.canPurge(ctx, event)) {
		return found.DeadLetterID, nil
	}

	if !emitter.Ledger.Stopped() {
		state := "is pending"
		if found.StuckEvents > 1 {
			state = "is in a batch of " + humanize.Count(found.StuckEvents, "event")
		}
		return "", fmt.Errorf("event %q %s, so it can be discarded only while its emitter is paused; run `penstock emitter pause %s` first",
			ref.id, state, event.at)
	}
	d.toPurge[id] = event
	return id, nil
}

// canPurge reports whether a purge can take the event now. That is better than a discard of its batch, because the owner then
// remembers which batches have waited behind the event, and can take events out of those too.
func (d eventDiscard) canPurge(ctx context.Context, e pendingEvent) bool {
	_, err := d.client.Purge(ctx, e.at.channel, e.at.emitter, e.request(apitype.ActionRequest{DryRun: true}))
	return err == nil
}

func (e pendingEvent) request(r apitype.ActionRequest) apitype.PurgeRequest {
	return apitype.PurgeRequest{PendingSelector: apitype.PendingSelector{Position: e.position}, Reason: r.Reason, DryRun: r.DryRun}
}

// split separates the ids of dead letters and stuck batches from those of the events to purge.
func (d eventDiscard) split(ids []string) (letters, events []string) {
	for _, id := range ids {
		if _, purged := d.toPurge[id]; purged {
			events = append(events, id)
			continue
		}
		letters = append(letters, id)
	}
	return letters, events
}

// confirmRelease asks before a discard that sends other events at once, which is what its dry run warns of.
func (d eventDiscard) confirmRelease(ctx context.Context, ids []string, r apitype.ActionRequest) error {
	letters, _ := d.split(ids)
	if r.DryRun || len(letters) == 0 {
		return nil
	}

	var plan actionResults
	r.DryRun = true
	err := discardByID.run(ctx, d.client, letters, r, &plan, d.app.progress())
	if isProblem(err, apitype.KindBadRequest) {
		return nil // The discard itself reports a mistake, unless the node is only too old for this dry run.
	}
	if err != nil || len(plan.Warnings) == 0 {
		return err
	}
	return d.app.confirm(ctx, d.client, "discard events that hold back others", plan.Warnings...)
}

// discard makes the requests for some ids, and joins their results.
func (d eventDiscard) discard(ctx context.Context, r apitype.ActionRequest) (apitype.ActionResult, error) {
	letters, events := d.split(r.IDs)

	var all actionResults
	if len(letters) > 0 {
		r.IDs = letters
		result, err := d.client.Discard(ctx, r)
		if err != nil {
			return result, err
		}
		all.add(result)
	}

	// The newest go first, so that no warning counts the other named events as still to be sent.
	slices.SortFunc(events, func(a, b string) int { return d.toPurge[b].position.Compare(d.toPurge[a].position) })
	for _, id := range events {
		e := d.toPurge[id]
		purged, err := d.app.runPurgePass(ctx, d.client, e.at, e.request(r))
		if err != nil {
			return all.ActionResult, fmt.Errorf("discard the event at %s: %w", id, err)
		}

		status := purgeStatus(id, purged, r.DryRun)
		all.add(apitype.ActionResult{Counts: map[string]int{status.Status: 1}, Results: []apitype.ActionStatus{status}, Warnings: purged.Warnings})
	}
	return all.ActionResult, nil
}

func purgeStatus(id string, purged apitype.Purged, dryRun bool) apitype.ActionStatus {
	switch {
	case purged.Kept > 0:
		return apitype.ActionStatus{ID: id, Status: "kept", Detail: "its batch may have been sent, and can lose events only once it is parked"}
	case purged.Discarded == 0:
		return apitype.ActionStatus{ID: id, Status: "resolved"}
	case dryRun:
		return apitype.ActionStatus{ID: id, Status: "would_discard"}
	}
	return apitype.ActionStatus{ID: id, Status: "discarded"}
}
