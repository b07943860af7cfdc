// Package search finds a channel's events by word, field, type, key, id, time, filter and delivery state, newest first.
// It also previews transforms, because that too runs a consumer's expressions on the events (preview.go).
//
// The log has no index for these, so a search scans it backwards. Each call scans for a short time, and returns a page
// with the position at which the next call goes on. The node keeps nothing between two calls.
//
// The package changes nothing and knows no HTTP. It reads this node's state, so a caller that needs a current result
// catches up first. A scan shares the CPU through package cores, and evaluates filters on the worker of the searches. It
// never waits for one of the two while it keeps the other.
package search

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
	"penstock/node/dispatch/routing"
	"penstock/node/explain"
	"penstock/node/storage/logread"
)

// scanTime ends a page. A page always takes at least one step, so that a search ends on a slow node too.
const scanTime = 150 * time.Millisecond

// Service searches. It is safe for concurrent use.
type Service struct {
	machine *fsm.Machine
	reader  *logread.Reader
	workers *routing.Workers
}

// New returns a service that reads this node's state and log.
func New(machine *fsm.Machine, reader *logread.Reader, workers *routing.Workers) *Service {
	return &Service{machine: machine, reader: reader, workers: workers}
}

// Query selects events. An event must meet all criteria that are not zero.
type Query struct {
	ChannelIndex uint64
	Type         string // exact, or a prefix such as order.*
	Key, ID      string
	Word         string // see hasWord
	Field        Field
	State        string // of the delivery at any emitter
	Emitter      string // restricts State and the listed deliveries
	Filter       string // a CEL expression
	Since, Until int64  // stamps, both inclusive
	After        uint64 // a log index, exclusive
	Before       event.Position
	Limit        int // of events in the page; required
}

// FilterError means that the filter of a query does not compile.
type FilterError struct{ Err error }

func (e *FilterError) Error() string { return "filter: " + e.Err.Error() }

// Page returns the next page of a search. The error is a FilterError, semaphore.ErrNoSlot, or an error of package logread.
// If the scan fails after it has made progress, the page just ends early. If the error persists, the next page returns it.
func (s *Service) Page(ctx context.Context, q Query) (apitype.SearchResult, error) {
	q.Until = cmp.Or(q.Until, math.MaxInt64)
	p := newPage(q, explain.NewStates(s.machine, s.reader, q.ChannelIndex, q.Emitter), &counter{Service: s, channelIndex: q.ChannelIndex})
	p.calendar = s.machine.Calendar()

	if q.Filter != "" {
		var err error
		p.expression, err = s.workers.SearchFilter(ctx, q.Filter)
		if errors.Is(err, semaphore.ErrNoSlot) {
			return apitype.SearchResult{}, err
		}
		if err != nil {
			return apitype.SearchResult{}, &FilterError{err}
		}
	}

	// The scan runs backwards, from the newest applied event or from q.Before, whichever is earlier.
	applied, _ := s.machine.Applied()
	start := event.Position{Index: applied + 1}
	if !q.Before.IsZero() && q.Before.Compare(start) < 0 {
		start = q.Before
	}

	// It stops at the highest of three log indexes.
	channelCreated := q.ChannelIndex
	afterBound := min(q.After, applied) + 1 // q.After may come from a node that is ahead of this one
	sinceBound := s.machine.IndexBefore(q.ChannelIndex, q.Since)
	scanRange := logread.Range{ChannelIndex: q.ChannelIndex, Lowest: max(channelCreated, afterBound, sinceBound), Until: q.Until}

	next, err := s.scan(ctx, p, scanRange, start)
	if madeProgress := next != start; err != nil && !madeProgress {
		return apitype.SearchResult{}, err
	}

	p.addStates(ctx)
	if p.fieldNames != nil {
		p.out.Field = p.fieldNames.result()
	}
	p.out.Next = apitype.Position(next)
	p.out.ReachedAt = p.calendar.Timestamp(p.reached)
	p.out.ToIndex = max(applied, q.After) // another node may have been ahead

	if err := s.noteRange(&p.out, scanRange, q.Since); err != nil {
		return apitype.SearchResult{}, err
	}

	// Charge the caller for encoding the response.
	return p.out, cores.Spend(ctx, p.bytes)
}

// scan fills the page with the events before a position. It returns the position at which the next page continues, or zero
// at the end. The position is valid even after an error.
func (s *Service) scan(ctx context.Context, p *page, in logread.Range, at event.Position) (event.Position, error) {
	end := time.Now().Add(scanTime)
	for {
		items, next, err := s.reader.Before(ctx, in, at)
		if err != nil {
			return at, err
		}

		p.counter.beginStep(items)
		for _, it := range items {
			position, stamp := it.Position(), it.Request.StampOf(it.I)
			if position.Index < in.Lowest || stamp < p.query.Since {
				return event.Position{}, nil
			}
			if err := p.examine(ctx, it, stamp); err != nil {
				return at, err
			}

			p.counter.pass()
			at = position
			if p.full() || time.Now().After(end) {
				return at, nil
			}
		}

		at = next
		if at.IsZero() || time.Now().After(end) {
			return at, nil
		}
	}
}

// noteRange says where the search ends, and how far it has come. It runs after the scan, because the log may be cut
// during one.
func (s *Service) noteRange(out *apitype.SearchResult, in logread.Range, since int64) (err error) {
	if out.FirstIndex, err = s.reader.FirstOf(in.ChannelIndex); err != nil {
		return err
	}

	oldest := out.FirstIndex
	if run, ok := s.machine.Carried(in.ChannelIndex, 0); ok {
		oldest = min(oldest, run.Position(run.First).Index)
	}
	out.FromIndex = min(max(oldest, in.Lowest), out.ToIndex)
	out.ReachedIndex = min(max(out.Next.Index, out.FromIndex), out.ToIndex)

	historyFrom := s.machine.HistoryFrom(in.ChannelIndex, out.FirstIndex)
	out.HistoryFrom = s.machine.Calendar().Timestamp(historyFrom)
	out.PartlyDeleted = in.Lowest < out.FirstIndex && since <= historyFrom && s.machine.SeqFrom(in.ChannelIndex, out.FirstIndex) > 1
	return nil
}

// counter knows the sequence numbers of the events of a backward scan. It reads the log for the first number that is
// asked for, and counts down from there.
type counter struct {
	*Service
	channelIndex uint64
	current      uint64 // the number of the event that the scan has come to; 0 if unknown
}

// beginStep forgets the number where events may be missing: at a lost entry, and before a run of carried events.
func (c *counter) beginStep(items []logread.Item) {
	if len(items) == 0 {
		c.current = 0
	} else if _, carried := c.machine.CarriedAt(c.channelIndex, items[0].Position()); carried {
		c.current = 0
	}
}

// pass moves on to the next older event.
func (c *counter) pass() {
	if c.current > 0 {
		c.current--
	}
}

// seq returns the number of the event that the scan has come to. It is 0 if the log cannot tell any more.
func (c *counter) seq(ctx context.Context, at event.Position) (uint64, error) {
	var err error
	if c.current == 0 {
		c.current, err = c.reader.SeqAt(ctx, c.channelIndex, at)
	}
	if errors.As(err, new(*logread.LostError)) || errors.As(err, new(*logread.GoneError)) || errors.Is(err, logread.ErrNoEvent) {
		return 0, nil
	}
	return c.current, err
}
