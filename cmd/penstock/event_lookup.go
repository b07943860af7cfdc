package main

import (
	"context"
	"slices"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// lookup finds all the events of a command line together, when the first one is needed. Asking for each would cost a request, and
// for an old event a scan of the log. It is only a shortcut: whatever it doesn't know must be asked for by itself.
//
// A nil lookup knows nothing.
type lookup struct {
	unasked []eventRef

	eventsByID  map[string]apitype.EventsWithID
	lettersByID map[string]apitype.LetterEmitter
}

// newLookup returns nil unless there are several events.
func newLookup(refs []eventRef) *lookup {
	if len(refs) < 2 {
		return nil
	}
	return &lookup{unasked: refs, eventsByID: map[string]apitype.EventsWithID{}, lettersByID: map[string]apitype.LetterEmitter{}}
}

// events returns the events that are known to have a producer's id.
func (l *lookup) events(ctx context.Context, f eventFinder, ref eventRef) (apitype.EventsWithID, error) {
	if l == nil || ref.kind != producerID {
		return apitype.EventsWithID{}, nil
	}
	err := l.ask(ctx, f)
	return l.eventsByID[ref.id], err
}

// letter returns the emitter of a dead letter, if that is known.
func (l *lookup) letter(ctx context.Context, f eventFinder, id string) (letter apitype.LetterEmitter, known bool, err error) {
	if l == nil {
		return letter, false, nil
	}
	err = l.ask(ctx, f)
	letter, known = l.lettersByID[id]
	return letter, known, err
}

func (l *lookup) ask(ctx context.Context, f eventFinder) error {
	refs := l.unasked
	if len(refs) == 0 {
		return nil
	}
	l.unasked = nil

	bar := f.app.progress()
	defer bar.end()

	done := 0
	for group := range slices.Chunk(refs, apitype.MaxLookupIDs) {
		bar.show(uint64(done), uint64(len(refs)), "looking up "+humanize.Count(len(refs), "id"))
		done += len(group)

		err := l.askFor(ctx, f, group, bar)
		if _, rejected := client.AsProblem(err); rejected {
			return nil // The node may be too old. Otherwise, the request for a single id reports the problem.
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// askFor repeats one request until it has all of its events, or has reached the end of the history.
func (l *lookup) askFor(ctx context.Context, f eventFinder, refs []eventRef, bar *progress) error {
	r := apitype.LookupRequest{Channel: f.within.channel, Emitter: f.within.emitter}
	for _, ref := range refs {
		switch {
		case ref.kind == producerID:
			r.EventIDs = append(r.EventIDs, ref.id)
		case ref.isLetterID():
			r.DeadLetterIDs = append(r.DeadLetterIDs, ref.id)
		}
	}

	for len(r.EventIDs)+len(r.DeadLetterIDs) > 0 {
		found, err := f.client.LookUp(ctx, r)
		if err != nil {
			return err
		}
		for _, events := range found.Events {
			l.eventsByID[events.ID] = events
		}
		for _, letter := range found.DeadLetters {
			l.lettersByID[letter.ID] = letter
		}

		r.DeadLetterIDs = nil
		r.EventIDs = slices.DeleteFunc(r.EventIDs, func(id string) bool { return len(l.eventsByID[id].Events) > 0 })
		if !searchFurther(&r.Until, found.SearchedBackTo, bar) {
			break
		}
	}
	return nil
}
