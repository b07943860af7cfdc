package search

import (
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/expr"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/explain"
	"penstock/node/storage/logread"
)

const (
	previewBytes = 200
	// pageBytes ends a page whose events have long attributes.
	pageBytes = 512 << 10
	// stateBytes is the most that the JSON of one delivery's state has.
	stateBytes = 100
)

// page compares events with a query, and collects those that match.
type page struct {
	calendar        calendar.Calendar
	query           Query
	idHash, keyHash uint64
	types           *expr.Filter
	expression      *routing.SearchFilter // nil without a filter
	states          *explain.States
	counter         *counter
	fieldNames      *fieldNames // nil unless the search can tell whether any event has its field

	out     apitype.SearchResult
	listed  []explain.Listed // the events of out whose sequence numbers are known
	bytes   int              // of the texts in out
	reached int64            // the stamp of the last examined event
	decoded *logread.Request // the last one that was decoded
}

func newPage(q Query, states *explain.States, counter *counter) *page {
	var selection spec.Selection
	if q.Type != "" {
		selection.Types = []string{q.Type}
	}
	types, _ := expr.Compile(selection) // only an expression can fail

	p := &page{
		query:   q,
		idHash:  event.IDHashOf(q.ID),
		keyHash: event.KeyHashOf(q.Key),
		types:   types,
		states:  states,
		counter: counter,
		out:     apitype.SearchResult{Events: []apitype.FoundEvent{}},
	}
	switch {
	case q.Field.Path != "":
		p.fieldNames = newFieldNames(q.Field.Path)
	case q.Filter != "" && q.Word == "": // With a word, the filter sees too few events to tell that none has a field.
		p.fieldNames = new(fieldNames)
	}
	return p
}

func (p *page) full() bool { return len(p.out.Events) >= p.query.Limit || p.bytes >= pageBytes }

// examine adds the event if it matches. After an error the page is unchanged.
func (p *page) examine(ctx context.Context, it logread.Item, stamp int64) error {
	if stamp > p.query.Until {
		return nil
	}

	e, result, err := p.match(ctx, it)
	if err != nil {
		return err
	}

	var seq uint64
	if result.Verdict == expr.Match && p.states.Emitters() > 0 {
		if seq, err = p.counter.seq(ctx, it.Position()); err != nil {
			return err
		}
	}

	p.out.Examined++
	p.reached = stamp
	switch result.Verdict {
	case expr.Match:
		p.add(&e, it.Position(), seq, stamp)
	case expr.Failed:
		p.out.FilterFailures++
		if p.out.FilterFailures == 1 {
			p.out.NewestFilterFailure = &apitype.FilterFailure{Position: apitype.Position(it.Position()), Reason: result.Reason}
		}
	}
	return nil
}

// match tries the cheapest criteria first. The hashes of id and key need no decompression.
func (p *page) match(ctx context.Context, it logread.Item) (e event.Event, result expr.Result, err error) {
	q := &p.query
	envelope := it.Request.Envelope(it.I)
	if (q.ID != "" && envelope.IDHash != p.idHash) || (q.Key != "" && envelope.OrderKey != p.keyHash) {
		return e, result, nil
	}

	if q.State != "" {
		seq, err := p.counter.seq(ctx, it.Position())
		if err != nil || p.states.Emitters() == 0 || (seq != 0 && !p.states.MayHave(seq, q.State)) {
			return e, result, err
		}
	}

	if e, err = p.decode(ctx, it); err != nil {
		return e, result, err
	}

	// Compare the values too, because hashes can collide.
	if (q.ID != "" && e.ID != q.ID) || (q.Key != "" && e.OrderKey() != q.Key) {
		return e, result, nil
	}
	if ok, err := p.matchData(ctx, &e); !ok {
		return e, result, err
	}

	if result = p.types.Match(expr.NewInput(e)); result.Verdict != expr.Match || p.expression == nil {
		return e, result, nil
	}

	result, err = p.expression.Match(ctx, e)
	if err == nil && q.Field.Path == "" && p.fieldNames != nil {
		p.fieldNames.noteVerdict(&e, result.Missing)
	}
	return e, result, err
}

// matchData compares the word and the field.
func (p *page) matchData(ctx context.Context, e *event.Event) (bool, error) {
	word, field := p.query.Word, p.query.Field
	if word == "" && field.Path == "" {
		return true, nil
	}
	if err := cores.Spend(ctx, len(e.Data)); err != nil {
		return false, err
	}
	if field.Path != "" && p.fieldNames != nil {
		p.fieldNames.look(e)
	}
	if word != "" && !hasWord(e, word) {
		return false, nil
	}
	return field.Path == "" || field.matches(e), nil
}

// decode returns the item's event. It waits for a core before the first event of each request, because that decompresses
// all of them.
func (p *page) decode(ctx context.Context, it logread.Item) (event.Event, error) {
	if p.decoded != it.Request {
		if err := cores.Step(ctx); err != nil {
			return event.Event{}, err
		}
		p.decoded = it.Request
	}
	return it.Request.Event(it.I)
}

func (p *page) add(e *event.Event, at event.Position, seq uint64, stamp int64) {
	if seq != 0 {
		p.listed = append(p.listed, explain.Listed{Position: at, Seq: seq})
		p.bytes += p.states.Emitters() * stateBytes
	}

	// Copy the strings, so that the page does not keep the whole request in memory.
	own := func(text string) string {
		p.bytes += len(text)
		return strings.Clone(text)
	}

	p.out.Events = append(p.out.Events, apitype.FoundEvent{
		Position:   apitype.Position(at),
		AcceptedAt: p.calendar.Timestamp(stamp),
		ID:         own(e.ID),
		Source:     own(e.Source),
		Type:       own(e.Type),
		Subject:    own(e.Subject),
		Key:        own(e.OrderKey()),
		Size:       len(e.Data),
		Preview:    own(preview(e.Data)),
		Seq:        seq,
	})
}

// addStates adds the deliveries to the events. It then drops those that turn out not to have the wanted state.
func (p *page) addStates(ctx context.Context) {
	states := p.states.Of(ctx, p.listed)
	next := 0
	for i := range p.out.Events {
		if e := &p.out.Events[i]; next < len(states) && e.Position == apitype.Position(p.listed[next].Position) {
			e.Deliveries = states[next]
			next++
		}
	}

	if p.query.State == "" {
		return
	}
	p.out.Events = slices.DeleteFunc(p.out.Events, func(e apitype.FoundEvent) bool {
		return len(e.Deliveries) > 0 && !slices.ContainsFunc(e.Deliveries, func(d apitype.DeliverySummary) bool { return p.states.MayBe(d, p.query.State) })
	})
}

// preview returns the start of the data in whole characters, or "" if that is not text.
func preview(data []byte) string {
	n := min(len(data), previewBytes)
	for n > 0 && n < len(data) && !utf8.RuneStart(data[n]) {
		n--
	}
	if !utf8.Valid(data[:n]) {
		return ""
	}
	return string(data[:n])
}
