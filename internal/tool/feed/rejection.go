package feed

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
)

// sendRejected handles the failure of a request. If nothing was committed, it can send the records in smaller requests, or
// without the invalid one.
func (f *Feed) sendRejected(ctx context.Context, b *batch, records []record, end mark, err error) error {
	p, responded := client.AsProblem(err)
	if !responded || client.Unknown(err) {
		return fmt.Errorf("%s: %w", b.name, err)
	}

	if p.Status == http.StatusRequestEntityTooLarge && len(records) > 1 {
		return f.sendHalves(ctx, b, records, end)
	}

	i, named := culprit(p, records)
	if !named {
		return fmt.Errorf("%s: %w", b.name, err)
	}
	rejected := &LineError{Name: b.name, Line: records[i].line, Err: aboutRecord(p, &records[i])}
	if f.cfg.Skip == nil || client.Retryable(err) {
		return rejected
	}

	// The offset must not pass an invalid record before it is reported.
	if i > 0 {
		if err := f.send(ctx, b, records[:i], records[i-1].end); err != nil {
			return err
		}
	}
	f.skip(rejected)

	// A node names only one invalid event, so halve the rest, or a file full of them would be uploaded once for each.
	return f.sendHalves(ctx, b, records[i+1:], end)
}

func (f *Feed) sendHalves(ctx context.Context, b *batch, records []record, end mark) error {
	half := len(records) / 2
	if half > 0 {
		if err := f.send(ctx, b, records[:half], records[half-1].end); err != nil {
			return err
		}
	}
	return f.send(ctx, b, records[half:], end)
}

func (f *Feed) skip(invalid *LineError) {
	f.summary.Skipped++
	f.cfg.Skip(invalid)
}

// culprit returns the index of the record that a problem is about.
func culprit(p *client.Problem, records []record) (int, bool) {
	// The ordinal of a body that the channel splits counts its elements.
	if len(records) == 1 {
		isLocated := p.Ordinal != nil || p.Byte != nil
		return 0, isLocated || p.Field == event.SplitField || p.Status == http.StatusRequestEntityTooLarge
	}
	if p.Ordinal == nil || *p.Ordinal < 0 || *p.Ordinal >= len(records) {
		return 0, false
	}
	return *p.Ordinal, true
}

// aboutRecord returns the problem without its place in the request, which means nothing to someone who looks at the file.
func aboutRecord(p *client.Problem, r *record) error {
	place := event.Error{Ordinal: event.NoOrdinal, Line: p.Line, Column: p.Column}
	if p.Ordinal != nil {
		place.Ordinal = *p.Ordinal
	}
	if p.Byte != nil {
		place.Byte = *p.Byte
	}

	short := *p
	short.Detail = strings.TrimPrefix(p.Detail, place.Error())
	if r.kind == plainLine && p.Column > 1 {
		short.Detail = fmt.Sprintf("column %d: %s", p.Column, short.Detail)
	}
	if r.isBody() && place.Ordinal > 0 {
		short.Detail = fmt.Sprintf("element %d: %s", place.Ordinal+1, short.Detail)
	}

	if p.Kind() == apitype.KindTooLarge && r.isArray() {
		return fmt.Errorf("%w; an array is one event, so %s", &short, SplitAdvice)
	}
	return &short
}
