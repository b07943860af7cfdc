package logread

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"penstock/event"
	"penstock/fsm/command"
)

// preservedKey names one channel's part of an entry.
type preservedKey struct{ channelIndex, index uint64 }

// addPreserved rebuilds the entries that a Preserve command has copied, each with the accepted events of its channel only.
func (e *Entry) addPreserved(raw []byte, in *raft.Log, cache *cache) error {
	decoded, err := command.Decode(raw)
	if errors.Is(err, command.ErrMalformed) {
		return nil // the state machine rejected it too
	}
	if err != nil {
		return err
	}
	c := decoded.(command.Preserve)

	if e.preserved == nil {
		e.preserved = map[preservedKey]*Entry{}
	}

	// Two nodes may have copied the same entry. Their copies are equal, so the later one simply replaces the earlier.
	var original *Entry
	for _, part := range c.Parts {
		events, err := event.DecodeRequest(part.Body)
		if err != nil {
			return fmt.Errorf("preserved events at %s: %w", part.Position, err)
		}

		if original == nil || original.Index != part.Index {
			original = &Entry{Index: part.Index, Stamp: part.Stamp}
			e.preserved[preservedKey{c.ChannelIndex, part.Index}] = original
			e.size += entryOverhead
		}
		req := &Request{Index: part.Index, Stamp: part.Stamp, FirstOrdinal: part.Ordinal, Request: events, entry: len(in.Data)}
		original.Requests = append(original.Requests, e.charge(req, cache))
	}
	return nil
}

// StepOf is Step for a reader of one channel's events, and also finds them below the horizon if they were preserved. The entry then
// has nothing but those events.
func (r *Reader) StepOf(ctx context.Context, channelIndex, index uint64) (*Entry, error) {
	return r.entryOf(channelIndex, index, func(location uint64) (*Entry, error) { return r.Step(ctx, location) })
}

func (r *Reader) entryOf(channelIndex, index uint64, read func(location uint64) (*Entry, error)) (*Entry, error) {
	var failedAt uint64
	var failure *GoneError
	for {
		location, ok := r.state.LocateEntry(channelIndex, index)
		if !ok {
			return nil, &GoneError{Index: index, First: max(r.state.HorizonOf(channelIndex), index+1)}
		}
		if failure != nil && location == failedAt {
			return nil, &GoneError{Index: index, First: failure.First}
		}

		// If the location has just been deleted, the events may have moved before that.
		e, err := read(location)
		if errors.As(err, &failure) {
			failedAt = location
			continue
		}
		if err != nil || location == index {
			return e, err
		}

		if original := e.preserved[preservedKey{channelIndex, index}]; original != nil {
			return original, nil
		}
		return &Entry{Index: index, Lost: true}, nil // either the original or its copy
	}
}

// FirstOf is First for one channel, whose history may reach further back than the log.
func (r *Reader) FirstOf(channelIndex uint64) (uint64, error) {
	first, err := r.First()
	if err != nil || first > max(r.state.Horizon(), 1) {
		return first, err
	}
	return max(r.state.HorizonOf(channelIndex), 1), nil
}
