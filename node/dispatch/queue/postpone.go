package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/emit"
	"penstock/emit/factory"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Postponer implements factory.Postponer with the copies that queues use.
type Postponer struct {
	Service *Service
	Clock   func() time.Time // the cluster's
}

// Now implements factory.Postponer.
func (p Postponer) Now() int64 { return p.Clock().UnixNano() }

// JobStarted implements factory.Postponer.
func (p Postponer) JobStarted(sender factory.Sender) (int64, bool) {
	j, ok := p.Service.deps.Machine.JobOf(sender.EmitterRef)
	return j.Started, ok
}

// Order implements factory.Postponer.
func (p Postponer) Order(sender factory.Sender) spec.Order {
	ch, _ := p.Service.deps.Machine.ChannelByIndex(sender.ChannelIndex)
	return ch.Spec.Order
}

// Postpone implements factory.Postponer. An event that is still pending at the emitter needs no copy.
func (p Postponer) Postpone(ctx context.Context, emitter string, sender factory.Sender, b *emit.Batch, due int64) emit.Result {
	machine := p.Service.deps.Machine
	to, _ := machine.EmitterNamed(sender.ChannelIndex, emitter)
	if p.copyMayApplyTwice(to, sender, b) {
		return emit.Result{
			Class:  delivery.ClassPermanent,
			Reason: "it is not due, and the destination could not recognize a copy as a duplicate of its earlier attempts; replay it when it is due",
		}
	}

	var copies []event.Event
	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		if to.EmitterRef != sender.EmitterRef || d.Seq <= to.StartSeq || machine.Resolved(to.EmitterRef, d.Seq) {
			copies = append(copies, p.Service.copyOf(d, emitter, fmt.Sprint(b.Operation, "/", sender.EmitterIndex, "/", d.Seq)))
			markReplayed(&copies[len(copies)-1], d)
		}
	}

	switch at, err := p.Service.appendCopies(ctx, to, copies, closesLetters(b)); {
	case errors.Is(err, emit.ErrNoQueue):
		return emit.Result{Class: delivery.ClassPermanent, Reason: "it is not due, and the emitter is draining or removed, so it takes no copy"}
	case err != nil:
		return p.Service.failedCopy(at, fmt.Errorf("it is not due, and the channel takes no copy: %w", err))
	case len(copies) == 0:
		return emit.Result{OK: true, Deferred: &emit.Deferral{Due: due}, Reason: "it is still delayed, and is sent when it is due"}
	default:
		return emit.Result{
			OK:       true,
			Deferred: &emit.Deferral{Copy: at, Due: due},
			Reason:   "it is not due, so its copy at " + at.String() + " waits for its time",
		}
	}
}

// copyMayApplyTwice reports whether b has a dead letter that may have arrived already, at a destination that recognizes
// duplicates by their sequence number or batch id. A copy keeps neither. The batches of a job's own have new ids anyway.
func (p Postponer) copyMayApplyTwice(to fsm.EmitterInfo, sender factory.Sender, b *emit.Batch) bool {
	needsSameDelivery := to.Spec.Kind == spec.KindPlugin || to.Spec.IdempotentBy == spec.ByBatchID
	if !needsSameDelivery || b.Job != "" || to.EmitterRef != sender.EmitterRef {
		return false
	}
	return slices.ContainsFunc(b.Deliveries, func(d emit.Delivery) bool {
		letter, open := p.Service.deps.Machine.DeadLetterOf(to.EmitterRef, d.Seq)
		return open && letter.Attempts > 0
	})
}

// markReplayed makes the copy due when its original is.
func markReplayed(copied *event.Event, original *emit.Delivery) {
	own, _ := original.Event.Extension(event.ExtensionDelay)
	copied.SetOwn(event.ExtensionDelay, own)
	copied.SetOwn(event.ExtensionReplay, "true")
}
