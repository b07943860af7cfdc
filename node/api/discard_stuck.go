package api

import (
	"context"
	"slices"

	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/audit"
	"penstock/node/dispatch/deadletter"
	"penstock/node/storage/logread"
)

// maxAuditedMembers leaves an audit record enough space for its other targets.
const maxAuditedMembers = 500

// releasedBy warns of the events that a discard of these stuck batches would let through.
func (a deadLetterAPI) releasedBy(ctx context.Context, stuck []fsm.FailedDelivery) (warnings []string) {
	var emitters []delivery.EmitterRef
	byEmitter := map[delivery.EmitterRef][]fsm.FailedDelivery{}
	for _, batch := range stuck {
		if !slices.Contains(emitters, batch.EmitterRef) {
			emitters = append(emitters, batch.EmitterRef)
		}
		byEmitter[batch.EmitterRef] = append(byEmitter[batch.EmitterRef], batch)
	}

	// Leave time for the discard itself.
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()

	for _, ref := range emitters {
		if e, ok := a.machine.Emitter(ref); ok {
			warnings = append(warnings, waitingWarnings(&e, a.pending.WaitingBehind(ctx, &e, byEmitter[ref]))...)
		}
	}
	return warnings
}

// releasedByPlan is releasedBy for a bulk discard.
func (a deadLetterAPI) releasedByPlan(ctx context.Context, e *fsm.EmitterInfo, plan *deadletter.DiscardPlan) []string {
	ctx, cancel := withHalfTheTime(ctx)
	defer cancel()

	waiting := a.pending.WaitingBehind(ctx, e, plan.Heads())
	waiting.Incomplete = waiting.Incomplete || plan.Counts.Remaining > 0
	return waitingWarnings(e, waiting)
}

// otherMembers names the events of stuck batches for the audit trail, apart from the first of each, which its id stands for. The
// record's detail has their number, also if some can't be read.
func (a deadLetterAPI) otherMembers(ctx context.Context, stuck []fsm.FailedDelivery) (targets []string) {
	for i := range stuck {
		batch := &stuck[i]
		_ = deadletter.VisitMembers(ctx, a.machine, a.reader, batch, nil, func(n logread.Numbered) bool {
			if e, err := n.Event(); err == nil && n.Seq != batch.Seq && len(targets) < maxAuditedMembers {
				targets = append(targets, audit.EventTarget(e.ID))
			}
			return len(targets) < maxAuditedMembers
		})
	}
	return targets
}
