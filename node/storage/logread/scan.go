package logread

import (
	"context"

	"penstock/event"
)

// Item is one accepted event of a scan.
type Item struct {
	Request *Request
	// I is the event's index in Request.
	I int
}

// Position returns where the event was first committed.
func (it Item) Position() event.Position { return it.Request.Position(it.I) }

// scanStored is like Scan, but includes expired and erased events.
func (r *Reader) scanStored(ctx context.Context, channelIndex uint64, from event.Position, to uint64, fn func(Item) bool) (event.Position, error) {
	return r.scanEntries(ctx, scan{channelIndex: channelIndex, from: from, to: to, visit: fn})
}

// scan describes one forward pass over the accepted events of a channel.
type scan struct {
	channelIndex uint64
	from         event.Position
	to           uint64 // the last log index
	// skip is the number of events at the start that are counted, but neither decoded nor visited.
	skip uint64
	// numbered is set for the readers that go by sequence number, such as emitters. They cannot pass a lost entry, and
	// they come back for more, so their current entry counts as in use.
	numbered bool
	visit    func(Item) bool
}

// scanEntries runs a scan, and returns the position to continue from.
func (r *Reader) scanEntries(ctx context.Context, s scan) (event.Position, error) {
	for index := r.state.EntryFrom(s.channelIndex, s.from.Index); index <= s.to; index = r.state.EntryFrom(s.channelIndex, index+1) {
		here := event.Position{Index: index}
		if index == s.from.Index {
			here = s.from
		}

		e, err := r.StepOf(ctx, s.channelIndex, index)
		if err != nil {
			return here, err
		}
		if e.Lost && s.numbered {
			return here, &LostError{Index: index}
		}

		next, stopped, err := r.scanEntry(e, here.Ordinal, &s)
		if err != nil {
			return here, err
		}
		if stopped {
			return event.Position{Index: index, Ordinal: next}, nil
		}
	}

	if s.from.Index > s.to {
		return s.from, nil
	}
	return event.Position{Index: s.to + 1}, nil
}

// scanEntry visits the events of one entry from an ordinal on. If the visitor stops, next is the ordinal after its event.
func (r *Reader) scanEntry(e *Entry, ordinal uint32, s *scan) (next uint32, stopped bool, err error) {
	for _, req := range e.Requests {
		if req.Header().ChannelIndex != s.channelIndex {
			continue
		}

		// An emitter comes back for each of its batches, so finding the start must not take a step for each event.
		start := max(0, int(ordinal)-int(req.FirstOrdinal))
		start, s.skip = req.skipAccepted(start, s.skip)
		if start >= req.Len() {
			continue
		}

		if err := r.awaitDecoding(e, req); err != nil {
			return 0, false, err
		}
		for i := start; i < req.Len(); i++ {
			if !req.Accepted(i) || s.visit(Item{Request: req, I: i}) {
				continue
			}

			if s.numbered {
				hasMore := i+1 < req.Len() || req != e.Requests[len(e.Requests)-1]
				r.cache.setInUse(e, hasMore)
			}
			return req.FirstOrdinal + uint32(i) + 1, true, nil
		}
	}

	if s.numbered {
		r.cache.setInUse(e, false)
	}
	return 0, false, nil
}

// Numbered is an event with its sequence number in its channel.
type Numbered struct {
	Item
	Seq uint64
}

// walk numbers the channel's accepted events from a cursor through log index to, and calls fn for those from the sequence
// number first on, until fn returns false. It stops at a lost entry with a LostError, because all later numbers could be
// wrong (I6).
func (r *Reader) walk(ctx context.Context, channelIndex uint64, from Cursor, first, to uint64, fn func(Numbered) bool) error {
	seq := first
	_, err := r.scanEntries(ctx, scan{
		channelIndex: channelIndex,
		from:         from.At,
		to:           to,
		skip:         first - from.Seq,
		numbered:     true,
		visit: func(it Item) bool {
			seq++
			return fn(Numbered{Item: it, Seq: seq - 1})
		},
	})
	return err
}
