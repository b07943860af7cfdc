package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// A replay cannot wait for a worker, who may come tomorrow. So it appends a copy of the event that is addressed to the
// queue, and is done. A redrive does the same for another queue. A copy has the ids of its original, and a new budget.

// copyBytes is the size at which copies begin another request.
const copyBytes = 1 << 20

// Sink implements emit.SinkDeps.Queue.
func (s *Service) Sink(e spec.Emitter, sender emit.Sender) emit.Sink {
	return replaySink{s, sender.ChannelIndex, e.Name}
}

type replaySink struct {
	service *Service
	channel uint64
	emitter string
}

func (replaySink) Close() error { return nil }

func (r replaySink) Deliver(ctx context.Context, b *emit.Batch) emit.Result {
	to, _ := r.service.deps.Machine.EmitterNamed(r.channel, r.emitter)
	switch at, err := r.service.copyTo(ctx, to, b, ""); {
	case errors.Is(err, emit.ErrNoQueue):
		return emit.Result{Class: delivery.ClassPermanent, Reason: "the queue is draining or removed, so it takes no copy"}
	case err != nil:
		return emit.Result{Class: delivery.ClassTransient, Reason: "the queue takes no copy: " + err.Error()}
	default:
		return emit.Result{OK: true, Reason: "as a copy in the queue, at " + at.String()}
	}
}

// Redrive implements owner.Deps.Redrive.
func (s *Service) Redrive(ctx context.Context, from *spec.Queue, b *emit.Batch) error {
	to, _ := s.deps.Machine.Queue(from.Redrive)
	if _, err := s.copyTo(ctx, to, b, from.Name); err != nil {
		return fmt.Errorf("redrive to %s: %w", from.Redrive, err)
	}
	return nil
}

// copyTo returns the position of the first copy. from is the queue of a redrive, or "".
func (s *Service) copyTo(ctx context.Context, to fsm.EmitterInfo, b *emit.Batch, from string) (first event.Position, _ error) {
	ch, ok := s.deps.Machine.ChannelByIndex(to.ChannelIndex)
	if !ok || to.Spec.Queue == nil || to.Spec.Draining {
		return first, emit.ErrNoQueue
	}
	ctx, cancel := context.WithTimeout(peer.WithGrant(ctx, nil), peer.DefaultCall)
	defer cancel()
	for rest := b.Deliveries; len(rest) > 0; {
		var copies []event.Event
		for size := 0; len(rest) > 0 && size < copyBytes; rest = rest[1:] {
			copies = append(copies, s.copyOf(b, &rest[0], to.Emitter, from))
			size += rest[0].Event.StructuredSize()
		}
		at, err := s.deps.Append(ctx, ch, copies)
		if err != nil {
			return first, err
		}
		first = cmp.Or(first, at)
	}
	return first, nil
}

func (s *Service) copyOf(b *emit.Batch, d *emit.Delivery, emitter, from string) event.Event {
	id, sent := s.Origin(&d.Event, d.Position, d.Accepted)
	e := d.Event
	e.Extensions = slices.Clone(e.Extensions)
	e.ServerID = false // so that a retry is a duplicate
	e.SetOwn(event.ExtensionQueue, emitter)
	e.SetOwn(event.ExtensionCopy, fmt.Sprint(b.ID, "/", d.Seq))
	e.SetOwn(event.ExtensionMessageID, id)
	e.SetOwn(event.ExtensionSent, strconv.FormatInt(sent.UnixMilli(), 10))
	e.SetOwn(event.ExtensionDelay, "0")
	e.SetOwn(event.ExtensionReplay, "true")
	if from != "" {
		e.SetOwn(event.ExtensionReplay, "")
		e.SetOwn(event.ExtensionFrom, from)
	}
	return e
}

// Origin returns the message id of an event, and the time of its commit. For a copy they are those of the original.
func (s *Service) Origin(e *event.Event, at event.Position, accepted int64) (id string, sent time.Time) {
	id, copied := e.Extension(event.ExtensionMessageID)
	if !copied {
		return s.deps.Machine.MessageID(at), time.Unix(0, accepted)
	}
	text, _ := e.Extension(event.ExtensionSent)
	millis, _ := strconv.ParseInt(text, 10, 64) // only nodes write it
	return id, time.UnixMilli(millis)
}
