package ingest

import (
	"context"
	"slices"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/ingest/intake"
)

// Enqueue is Accept for one or more events that are addressed to the same queue. It fails with NoChannel if that queue is
// gone or draining, because no emitter would then get them.
func (s *Service) Enqueue(ctx context.Context, ch fsm.ChannelInfo, events []event.Event, policy intake.Policy) (Receipt, error) {
	to := events[0].Addressee()
	latest := func() (fsm.ChannelInfo, error) { return s.latestChannel(ctx, ch.Name) }
	return untilCurrent(ch, latest, func(ch fsm.ChannelInfo) (Receipt, error) {
		i := slices.IndexFunc(ch.Spec.Emitters, func(e spec.Emitter) bool { return e.Name == to && e.Queue != nil && !e.Draining })
		if i < 0 {
			return Receipt{}, refuse(NoChannel, "the queue %s/%s is draining or removed, so it takes no new events", ch.Name, to)
		}
		if policy == intake.Unchecked { // the backlog that a redrive shrinks must not refuse its copies
			ch.Spec.Emitters = ch.Spec.Emitters[i : i+1]
		}
		return s.commit(ctx, ch, nil, events, policy)
	})
}

// Copy implements queue.Deps.Append.
func (s *Service) Copy(ctx context.Context, ch fsm.ChannelInfo, copies []event.Event) (event.Position, error) {
	r, err := s.Enqueue(ctx, ch, copies, intake.Unchecked)
	return r.Position(0), err
}

// Position returns that of the i-th event, or that of the original if the event is a duplicate.
func (r *Receipt) Position(i int) event.Position {
	at := event.Position{Index: r.Index, Ordinal: r.FirstOrdinal + uint32(i)}
	for _, d := range r.Dups {
		if d.Ordinal == at.Ordinal {
			return d.Of
		}
	}
	return at
}
