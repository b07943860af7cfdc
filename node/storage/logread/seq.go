package logread

import (
	"context"
	"fmt"

	"penstock/event"
)

// SeqAt returns the sequence number of an event that At has found. It counts the events up to the end of the event's
// stretch, because the start of the stretch may be deleted. That reads at most 64 entries. It returns a
// LostError if one of them is lost.
func (r *Reader) SeqAt(ctx context.Context, channelIndex uint64, p event.Position) (uint64, error) {
	if run, ok := r.state.CarriedAt(channelIndex, p); ok {
		if seq, _ := run.SeqAt(p); run.Position(seq) == p {
			return seq, nil
		}
	}

	stretch, ok := r.state.StretchAt(channelIndex, p.Index)
	if !ok {
		return 0, fmt.Errorf("%w at %s", ErrNoEvent, p)
	}

	seq := stretch.LastSeq
	for index := p.Index; index <= stretch.To; index = r.state.EntryFrom(channelIndex, index+1) {
		e, err := r.StepOf(ctx, channelIndex, index)
		if err != nil {
			return 0, err
		}
		if e.Lost {
			return 0, &LostError{Index: index}
		}
		seq -= uint64(len(e.eventsOf(channelIndex, func(at event.Position) bool { return at.Compare(p) > 0 })))
	}
	return seq, nil
}
