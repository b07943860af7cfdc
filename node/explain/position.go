package explain

import (
	"context"
	"fmt"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/node/storage/logread"
)

// EventAt describes the channel's event at a position, even if it was carried. It ignores the ID and Source of q. A
// caller that may consume gets the event itself too.
//
// The error is semaphore.ErrNoSlot, or one of package logread such as ErrNoEvent and GoneError.
func (s *Service) EventAt(ctx context.Context, ch fsm.ChannelInfo, p event.Position, q Query) (apitype.Event, error) {
	f, err := s.foundAt(ctx, ch, p)
	if err != nil {
		return apitype.Event{}, err
	}

	out := apitype.Event{ExplainedEvent: s.describe(ctx, q, f)}
	if !q.MayConsume(ch.Name) {
		return out, nil
	}

	size := f.event.StructuredSize()
	if err := cores.Spend(ctx, size); err != nil {
		return apitype.Event{}, err
	}
	out.CloudEvent = f.event.AppendStructured(make([]byte, 0, size))
	return out, nil
}

// SeqAt returns the sequence number of the channel's event at a position. Its errors are those of EventAt.
func (s *Service) SeqAt(ctx context.Context, ch fsm.ChannelInfo, p event.Position) (uint64, error) {
	f, err := s.foundAt(ctx, ch, p)
	return f.seq, err
}

func (s *Service) foundAt(ctx context.Context, ch fsm.ChannelInfo, p event.Position) (found, error) {
	if applied, _ := s.machine.Applied(); p.Index < ch.Index || p.Index > applied {
		return found{}, fmt.Errorf("%w at %s", logread.ErrNoEvent, p)
	}

	it, err := s.reader.At(ch.Index, p)
	if err != nil {
		return found{}, err
	}

	f := found{channel: ch, pos: p, stamp: it.Request.StampOf(it.I), readable: true}
	if f.event, err = it.Request.Event(it.I); err != nil {
		return f, err
	}
	f.seq, err = s.seqOf(ctx, f)
	return f, err
}

// seqOf asks the dedup table first, which needs no read of the log.
func (s *Service) seqOf(ctx context.Context, f found) (uint64, error) {
	for _, l := range s.machine.Lookup(event.IDHashOf(f.event.ID)) {
		if l.Position == f.pos {
			return l.Seq, nil
		}
	}
	return s.reader.SeqAt(ctx, f.channel.Index, f.pos)
}
