package client

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"penstock/client/apitype"
)

// SearchStep is an event that SearchAll has found, or only its progress.
type SearchStep struct {
	Channel  string              // of Event
	Event    *apitype.FoundEvent // nil if the step has only progress
	Progress SearchProgress
}

// SearchProgress says how far a search of several channels has come.
type SearchProgress struct {
	Examined       int // events
	FilterFailures int // events that are left out, but might match
	// FilterFailure is the reason for one of the FilterFailures.
	FilterFailure string
	// Field says whether any of the events so far has the field, in a search for one.
	Field apitype.FieldReport
	// Percent is the searched part of the log. It is 100 only when no page is left.
	Percent int
	// ReachedAt is the time back to which all matches have been yielded, as of the last page. It is zero if that is unknown.
	ReachedAt time.Time
	// Next is the value of SearchOptions.Before with which another search continues after the last page, without repeating or
	// skipping an event. It is zero until every channel has been read once, and at the end. To continue after an event, pass
	// its position instead.
	Next apitype.Position
	// HistoryFrom is the time since which the log has all events of the channels. It is zero if they never had one.
	HistoryFrom time.Time
	// PartlyDeleted means that the searched time span had older events, which are deleted.
	PartlyDeleted bool
}

// SearchAll searches the channels exhaustively, and yields the matching events newest first. It also yields a progress step
// after each page, which takes a node about 150 ms. It stops at the first error, and holds at most one page per channel in
// memory. With o.Emitter, it leaves out the channels that have no such emitter, unless none has one.
func (c *Client) SearchAll(ctx context.Context, channels []string, o SearchOptions) iter.Seq2[SearchStep, error] {
	return func(yield func(SearchStep, error) bool) {
		cursors := make(searchCursors, len(channels))
		for i, name := range channels {
			cursors[i].channel = name
		}

		var progress SearchProgress
		withoutEmitter := 0
		for cursor := cursors.newest(); cursor != nil; cursor = cursors.newest() {
			var step SearchStep
			if cursor.page != nil && len(cursor.page.Events) > 0 {
				step.Channel = cursor.channel
				step.Event = &cursor.page.Events[0]
				cursor.page.Events = cursor.page.Events[1:]
			} else {
				err := cursor.read(ctx, c, o)
				if p, ok := AsProblem(err); ok && p.Field == "emitter" && withoutEmitter < len(cursors)-1 {
					withoutEmitter++
					cursor.page, err = &apitype.SearchResult{}, nil
				}
				if err != nil {
					yield(SearchStep{Progress: progress}, err)
					return
				}
				progress.count(cursor.page)
				progress.locate(cursors)
			}

			step.Progress = progress
			if !yield(step, nil) {
				return
			}
		}
	}
}

// searchCursor is the search of one channel.
type searchCursor struct {
	channel              string
	page                 *apitype.SearchResult // the last one, without the events that were yielded; nil before the first
	reached, historyFrom time.Time
}

func (s *searchCursor) read(ctx context.Context, c *Client, o SearchOptions) error {
	if s.page != nil {
		o.Before = s.page.Next
	}
	page, err := c.Search(ctx, s.channel, o)
	if err != nil {
		return fmt.Errorf("search %s: %w", s.channel, err)
	}

	s.page = &page
	s.historyFrom, _ = time.Parse(time.RFC3339, page.HistoryFrom) // zero if it is empty
	if at, err := time.Parse(time.RFC3339, page.ReachedAt); err == nil {
		s.reached = at
	}
	return nil
}

// head returns the highest position that the cursor may still yield, or zero at its end.
func (s *searchCursor) head() apitype.Position {
	switch {
	case s.page == nil:
		return apitype.Position{Index: math.MaxUint64}
	case len(s.page.Events) > 0:
		return s.page.Events[0].Position
	}
	return s.page.Next
}

// next returns the position below which the cursor has events left to yield, or zero at its end.
func (s *searchCursor) next() apitype.Position {
	next := s.head()
	if len(s.page.Events) > 0 {
		next.Ordinal++
	}
	return next
}

// yieldedBackTo returns a time after which the cursor has nothing left to yield. It is zero at the end.
func (s *searchCursor) yieldedBackTo() (at time.Time) {
	switch {
	case len(s.page.Events) > 0:
		at, _ = time.Parse(time.RFC3339, s.page.Events[0].AcceptedAt)
	case s.page.Next.IsZero():
	case s.reached.IsZero():
		at = time.Now()
	default:
		at = s.reached
	}
	return at
}

type searchCursors []searchCursor

// newest returns the cursor with the highest head, or nil if all have ended. Positions are comparable across channels,
// because they share one log.
func (all searchCursors) newest() (newest *searchCursor) {
	var highest apitype.Position
	for i := range all {
		if head := all[i].head(); head.Compare(highest) > 0 {
			newest, highest = &all[i], head
		}
	}
	return newest
}

func (p *SearchProgress) count(page *apitype.SearchResult) {
	p.Examined += page.Examined
	p.Field.Add(page)
	p.FilterFailures += page.FilterFailures
	if p.FilterFailure == "" && page.NewestFilterFailure != nil {
		p.FilterFailure = page.NewestFilterFailure.Reason
	}
}

// locate updates the progress from the cursors. It is determined by the channel that is furthest behind.
func (p *SearchProgress) locate(cursors searchCursors) {
	var oldest, deletedUntil time.Time
	p.Percent, p.ReachedAt, p.Next = 100, time.Time{}, apitype.Position{}
	for _, s := range cursors {
		if s.page == nil {
			p.Percent, p.ReachedAt, p.Next = 0, time.Time{}, apitype.Position{}
			return
		}

		if page := s.page; !page.Next.IsZero() {
			p.Percent = min(p.Percent, int(100*(page.ToIndex-page.ReachedIndex)/(page.ToIndex-page.FromIndex+1)))
		}
		if at := s.yieldedBackTo(); at.After(p.ReachedAt) {
			p.ReachedAt = at
		}
		if next := s.next(); next.Compare(p.Next) > 0 {
			p.Next = next
		}

		if s.page.PartlyDeleted && s.historyFrom.After(deletedUntil) {
			deletedUntil = s.historyFrom
		}
		if oldest.IsZero() || (!s.historyFrom.IsZero() && s.historyFrom.Before(oldest)) {
			oldest = s.historyFrom
		}
	}

	p.HistoryFrom = oldest
	p.PartlyDeleted = !deletedUntil.IsZero()
	if p.PartlyDeleted {
		p.HistoryFrom = deletedUntil
	}
}
