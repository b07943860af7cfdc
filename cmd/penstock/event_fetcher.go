package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"time"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/event"
)

// eventFetcher reads the events of a list that doesn't include their data.
type eventFetcher struct {
	app    *app
	client *client.Client
	ahead  readAhead

	missing int // the events that the caller may not read, or that have left the log
}

// at returns the event at a position, or an empty one if it can't be read.
func (f *eventFetcher) at(ctx context.Context, channel string, p apitype.Position) (*event.Event, error) {
	text, err := f.structured(ctx, channel, p)
	if err != nil {
		return nil, fmt.Errorf("read the event at %s: %w", p, err)
	}
	if text == nil {
		f.missing++
		return &event.Event{}, nil
	}

	e, err := event.ParseStructured(text)
	if err != nil {
		return nil, fmt.Errorf("event at %s: %w", p, err)
	}
	return &e, nil
}

// structured returns the event at a position as a structured CloudEvent, or nil if it can't be read.
func (f *eventFetcher) structured(ctx context.Context, channel string, p apitype.Position) ([]byte, error) {
	if text := f.ahead.take(ctx, f.client, channel, p); text != nil {
		// A single event arrives without optional white space, and the rows of one list should look alike.
		var compact bytes.Buffer
		err := json.Compact(&compact, text)
		return compact.Bytes(), err
	}

	// The shortest scan will do, because the outcomes of the event's deliveries aren't needed.
	found, err := retryWhileScanning(ctx, func() (apitype.Event, error) { return f.client.EventAt(ctx, channel, p, time.Nanosecond) })
	if _, gone := client.Gone(err); gone || client.NotFound(err) || isProblem(err, apitype.KindForbidden) {
		return nil, nil
	}
	return found.CloudEvent, err
}

func (f *eventFetcher) warnOfMissing() {
	if f.missing > 0 {
		f.app.warn([]string{fmt.Sprintf("the data is missing in %d of the rows, because it requires the consumer role, or the event has left the log", f.missing)})
	}
}

const (
	// readAheadFactor is how many events a read asks for, for each one that was used from the read before it. So reads grow while
	// the list's events are close together, and stay small while they are far apart.
	readAheadFactor = 8

	maxReadAhead      = 1000
	maxReadAheadBytes = 16 << 20
)

var errReadAheadFull = errors.New("enough events were read ahead")

// readAhead serves a list in the order of the log from pages of its channel, because a request for each event would take minutes
// for a long list.
type readAhead struct {
	channel  string
	previous apitype.Position // of the event that was asked for last
	events   map[apitype.Position][]byte
	used     int // of events

	// firstReadable is the log index before which pages have failed. Older dead letters can still be read one by one.
	firstReadable uint64
}

// take returns the structured CloudEvent at a position, or nil if it must be requested by itself.
func (r *readAhead) take(ctx context.Context, c *client.Client, channel string, p apitype.Position) []byte {
	if channel != r.channel {
		*r = readAhead{channel: channel, previous: p}
	}
	ascending := p.Compare(r.previous) > 0
	r.previous = p

	if r.events[p] == nil && ascending && p.Index >= r.firstReadable {
		r.read(ctx, c, p)
	}
	if r.events[p] != nil {
		r.used++
	}
	return r.events[p]
}

// read replaces the events with a page that begins at a position. It reports no error, because the request for the single
// event will tell whether the problem matters.
func (r *readAhead) read(ctx context.Context, c *client.Client, from apitype.Position) {
	limit := min(readAheadFactor*max(r.used, 1), maxReadAhead)
	r.events, r.used = map[apitype.Position][]byte{}, 0

	size := 0
	_, err := c.Tail(ctx, r.channel, client.TailOptions{From: from, Limit: limit}, func(e client.TailEvent) error {
		r.events[e.Position] = bytes.Clone(e.Raw)
		if size += len(e.Raw); size >= maxReadAheadBytes {
			return errReadAheadFull
		}
		return nil
	})

	if first, gone := client.Gone(err); gone {
		r.firstReadable = first
	} else if isProblem(err, apitype.KindForbidden) {
		r.firstReadable = math.MaxUint64
	}
}
