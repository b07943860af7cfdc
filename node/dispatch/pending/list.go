package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
)

const (
	// MaxPage is the most events that one page of a list examines.
	MaxPage = 1000
	// pageTime ends a page early, because each of its events may be in another large request.
	pageTime = 500 * time.Millisecond
	// maxPageBytes limits the ids, sources and types that one page holds.
	maxPageBytes = 2 << 20
)

// ErrPaused means that an emitter's delayed events have no list, because only a running emitter knows their order.
var ErrPaused = errors.New("the emitter is paused")

// Cursor is a place in the list of a channel's delayed events, which has the next one first.
type Cursor struct {
	Due               int64 // the cluster's time
	EmitterIndex, Seq uint64
}

func (c Cursor) compare(other Cursor) int {
	return cmp.Or(cmp.Compare(c.Due, other.Due), cmp.Compare(c.EmitterIndex, other.EmitterIndex), cmp.Compare(c.Seq, other.Seq))
}

// Delayed is a pending event that is not due. Its times are the cluster's.
type Delayed struct {
	ID            ID
	Emitter       string
	Position      event.Position
	Accepted, Due int64

	EventID, EventSource, EventType string
}

// Page is a part of the list of delayed events. It may have few events or none, although more follow.
type Page struct {
	Events []Delayed
	Next   *Cursor // nil at the end of the list
}

// List examines up to limit delayed events of one channel's emitters after a cursor, and returns those that are selected.
func (s *Service) List(ctx context.Context, emitters []fsm.EmitterInfo, selection Selection, after Cursor, limit int) (Page, error) {
	// Ask each owner for one event more than needed, to learn whether the list goes on.
	var places []Cursor
	byIndex := map[uint64]*fsm.EmitterInfo{}
	for i := range emitters {
		e := &emitters[i]
		if e.Pending == 0 || !e.Spec.MayHaveDelayed() {
			continue
		}

		own, err := s.placesOf(ctx, e, after, limit+1)
		if err != nil {
			return Page{}, fmt.Errorf("list the delayed events of %s/%s: %w", e.Channel, e.Emitter, err)
		}
		places = append(places, own...)
		byIndex[e.EmitterIndex] = e
	}
	slices.SortFunc(places, Cursor.compare)

	var page Page
	began := time.Now()
	bytes := 0
	for i, place := range places {
		if i == limit || bytes >= maxPageBytes || (i > 0 && time.Since(began) >= pageTime) {
			page.Next = &places[i-1]
			break
		}

		e := byIndex[place.EmitterIndex]
		_, err := s.visitPending(ctx, e, place.Seq, place.Seq, func(d *emit.Delivery) bool {
			if selection.selects(d) {
				page.Events = append(page.Events, describe(e, d, place.Due))
				bytes += len(d.Event.ID) + len(d.Event.Source) + len(d.Event.Type)
			}
			return true
		})
		if err != nil {
			return Page{}, fmt.Errorf("list the delayed events of %s/%s: %w", e.Channel, e.Emitter, err)
		}
	}
	return page, nil
}

// describe copies the event's names, which would otherwise keep its whole request in memory.
func describe(e *fsm.EmitterInfo, d *emit.Delivery, due int64) Delayed {
	return Delayed{
		ID:          ID{Ref: e.EmitterRef, Seq: d.Seq},
		Emitter:     e.Emitter,
		Position:    d.Position,
		Accepted:    d.Accepted,
		Due:         due,
		EventID:     strings.Clone(d.Event.ID),
		EventSource: strings.Clone(d.Event.Source),
		EventType:   strings.Clone(d.Event.Type),
	}
}

// placesOf returns the places of up to limit delayed events of one emitter that follow a cursor.
func (s *Service) placesOf(ctx context.Context, e *fsm.EmitterInfo, after Cursor, limit int) ([]Cursor, error) {
	// A paused queue keeps running, although it hands out no events.
	if e.Paused && e.Spec.Queue == nil {
		return nil, ErrPaused
	}

	// Among events with the cursor's time, those of earlier emitters are all done, and those of later ones all remain.
	request := listRequest{Ref: e.EmitterRef, After: emit.DelayedBatch{Due: after.Due, Last: after.Seq}, Limit: limit}
	switch {
	case e.EmitterIndex < after.EmitterIndex:
		request.After.Last = math.MaxUint64
	case e.EmitterIndex > after.EmitterIndex:
		request.After.Last = 0
	}

	batches, err := askOwner(ctx, s, e, listMethod, request)
	if err != nil {
		return nil, err
	}

	var places []Cursor
	for _, batch := range batches {
		for seq := batch.First; seq <= batch.Last && len(places) < limit; seq++ {
			place := Cursor{Due: batch.Due, EmitterIndex: e.EmitterIndex, Seq: seq}
			if place.compare(after) > 0 {
				places = append(places, place)
			}
		}
	}
	return places, nil
}

const listMethod peer.Method[listRequest, []emit.DelayedBatch] = "delayed.list"

type listRequest struct {
	Ref   delivery.EmitterRef `json:"ref"`
	After emit.DelayedBatch   `json:"after"`
	Limit int                 `json:"limit"`
}

func (s *Service) listHere(ctx context.Context, q listRequest) ([]emit.DelayedBatch, error) {
	control, err := s.control(q.Ref)
	if err != nil {
		return nil, err
	}
	return control.Delayed(ctx, q.After, min(q.Limit, MaxPage+1))
}
