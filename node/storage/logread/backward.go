package logread

import (
	"context"
	"errors"
	"slices"

	"penstock/event"
	"penstock/internal/limit/cores"
)

// Range is the part of a channel that a backward scan wants. Before uses it to skip entries. It may still return some
// events outside the range.
type Range struct {
	ChannelIndex uint64
	Lowest       uint64 // log index, at least 1
	Until        int64  // the latest stamp
}

// storedBefore is like Before, but includes expired and erased events.
func (r *Reader) storedBefore(ctx context.Context, in Range, p event.Position) (items []Item, next event.Position, err error) {
	if p.Compare(event.Position{Index: in.Lowest}) <= 0 {
		return nil, event.Position{}, nil
	}

	highest := p.Index
	if p.Ordinal == 0 {
		highest--
	}

	// Look up the entry before the first index, because the state forgets the entries that the horizon passes in between.
	index := r.state.EntryUpTo(in.ChannelIndex, highest, in.Until)
	first, err := r.FirstOf(in.ChannelIndex)
	if err != nil {
		return nil, p, err
	}
	if highest < first {
		return r.carriedBefore(ctx, in.ChannelIndex, p)
	}
	if lowest := max(first, in.Lowest); index < lowest {
		return nil, event.Position{Index: lowest}, nil
	}

	e, err := r.StepOf(ctx, in.ChannelIndex, index)
	if errors.As(err, new(*GoneError)) { // the log was cut meanwhile
		return r.carriedBefore(ctx, in.ChannelIndex, p)
	}
	if err != nil {
		return nil, p, err
	}

	if e.Stamp <= in.Until {
		items = e.eventsOf(in.ChannelIndex, func(at event.Position) bool { return at.Compare(p) < 0 })
		slices.Reverse(items)
	}
	return items, event.Position{Index: index}, nil
}

// eventsOf returns the channel's accepted events at the wanted positions, in order.
func (e *Entry) eventsOf(channelIndex uint64, wanted func(event.Position) bool) (items []Item) {
	for _, b := range e.Requests {
		if b.Header().ChannelIndex != channelIndex {
			continue
		}
		for i := range b.Len() {
			if b.Accepted(i) && wanted(b.Position(i)) {
				items = append(items, Item{Request: b, I: i})
			}
		}
	}
	return items
}

// carriedBefore is Before for a position that has no readable entry before it.
func (r *Reader) carriedBefore(ctx context.Context, channelIndex uint64, p event.Position) (items []Item, next event.Position, err error) {
	run, ok := r.state.CarriedBefore(channelIndex, p)
	if !ok {
		return nil, event.Position{}, nil
	}
	if err := cores.Step(ctx); err != nil {
		return nil, p, err
	}

	last := run.Last
	if seq, inside := run.SeqAt(p); inside {
		last = seq - 1
	}
	_, err = r.carriedItems(channelIndex, run, run.First, last, func(n Numbered) bool {
		items = append(items, n.Item)
		return true
	})
	switch {
	case errors.Is(err, ErrMoved): // the next step finds their new place
		return nil, p, nil
	case err != nil && !errors.As(err, new(*LostError)):
		return nil, p, err
	}

	slices.Reverse(items)
	return items, run.Position(run.First), nil
}
