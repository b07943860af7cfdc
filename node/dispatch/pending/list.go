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

// Events that are due one after the other may be anywhere in the log, and reading one costs as much as its whole request. So a
// page takes a window, which is a stretch of the list, and reads it in the order of the log. Each page sizes the next window so
// that it will probably fill a page.
const (
	// MaxPage is the most events on one page of a list.
	MaxPage = 20_000
	// maxPageBytes limits the ids, sources and types that one page holds.
	maxPageBytes = 2 << 20

	// firstWindow is small, so that the beginning of a list comes at once.
	firstWindow = 1000
	maxWindow   = 1 << 18
	// windowShrink divides a window that could not be read in time.
	windowShrink = 8

	// batchesPerCall limits how long a list keeps an emitter's owner from its deliveries. An owner of 0.3.0 returns at most
	// minBatchesPerCall, however many it is asked for.
	batchesPerCall    = 1 << 15
	minBatchesPerCall = 1001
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

// Query asks for one page of a list.
type Query struct {
	Selection Selection
	Limit     int // the most events to return

	// These come from the Next of the previous page, and are zero for the first.
	After  Cursor
	Window int // the number of events to examine
}

// Page is a part of the list of delayed events. It may have few events or none, although more follow.
type Page struct {
	Events []Delayed
	Next   *Query // nil at the end of the list
}

// List returns the next selected events of one channel's emitters.
func (s *Service) List(ctx context.Context, emitters []fsm.EmitterInfo, q Query) (Page, error) {
	size := min(cmp.Or(q.Window, min(q.Limit, firstWindow)), maxWindow)
	if q.Selection == (Selection{}) {
		size = min(size, q.Limit)
	}

	// A quarter of the time is for asking the owners, and another for reading. The rest allows for a step that overruns.
	began, quarter := time.Now(), peer.TimeLeft(ctx)/4

	w, goesOn, err := s.windowAfter(ctx, emitters, q.After, size, began.Add(quarter))
	if err != nil {
		return Page{}, err
	}
	w.limit = q.Limit
	size = len(w.places)

	// A single event is always read, so that a list ends however slow the disk is.
	inTime := func() bool { return size == 1 || time.Since(began) < 2*quarter }

	for i := range emitters {
		if err := s.readWindow(ctx, &emitters[i], &w, q.Selection, inTime); err != nil {
			return Page{}, listError(&emitters[i], err)
		}
	}
	w.trim()

	page := Page{Events: w.found}
	if len(w.places) == size && !goesOn {
		return page, nil
	}

	// A larger window after a slow one would probably be cut off, and then has little to show for its time.
	q.Window = w.nextSize(size)
	if time.Since(began) > quarter {
		q.Window = min(q.Window, size)
	}
	if len(w.places) > 0 {
		q.After = w.places[len(w.places)-1]
	}
	page.Next = &q
	return page, nil
}

func listError(e *fsm.EmitterInfo, err error) error {
	return fmt.Errorf("list the delayed events of %s/%s: %w", e.Channel, e.Emitter, err)
}

// windowAfter returns a window of up to size events that follow a cursor, and whether the list goes on after them.
func (s *Service) windowAfter(ctx context.Context, emitters []fsm.EmitterInfo, after Cursor, size int, stopAt time.Time) (w window, goesOn bool, _ error) {
	for i := range emitters {
		e := &emitters[i]
		if e.Pending == 0 || !e.Spec.MayHaveDelayed() {
			continue
		}

		// Ask for one event more than needed, to learn whether the list goes on.
		own, late, err := s.placesOf(ctx, e, after, size+1, stopAt)
		if err != nil {
			return w, false, listError(e, err)
		}

		// The window must not reach beyond the places that are known of this emitter.
		if late {
			size, goesOn = min(size, len(own)), true
		}

		w.places = append(w.places, own...)
		slices.SortFunc(w.places, Cursor.compare)
		if len(w.places) > size {
			w.places, goesOn = w.places[:size], true
		}
	}
	return w, goesOn, nil
}

// readWindow reads one emitter's events of a window, in the order of the log.
func (s *Service) readWindow(ctx context.Context, e *fsm.EmitterInfo, w *window, selection Selection, inTime func() bool) error {
	unread := slices.DeleteFunc(slices.Clone(w.places), func(p Cursor) bool { return p.EmitterIndex != e.EmitterIndex })
	slices.SortFunc(unread, func(a, b Cursor) int { return cmp.Compare(a.Seq, b.Seq) })

	// nextRun leaves the event that it returns at the front of unread.
	nextRun := func(ref delivery.EmitterRef, first, last uint64) (fsm.Batch, bool) {
		for ; len(unread) > 0 && unread[0].Seq <= last; unread = unread[1:] {
			place := unread[0]
			if place.Seq < first || !w.has(place) {
				continue
			}
			if run, ok := s.deps.Machine.PendingRange(ref, place.Seq, place.Seq); ok {
				return run, true
			}
		}
		return fsm.Batch{}, false
	}

	_, err := s.visitRuns(ctx, e, nextRun, 1, math.MaxUint64-1, func(d *emit.Delivery, invalid bool) bool {
		if !invalid && selection.selects(d) {
			w.add(describe(e, d, unread[0].Due))
		}
		unread = unread[1:]
		return inTime()
	})

	if len(unread) > 0 {
		w.late = true
		w.endBefore(slices.MinFunc(unread, Cursor.compare))
	}
	return err
}

func (d Delayed) place() Cursor {
	return Cursor{Due: d.Due, EmitterIndex: d.ID.Ref.EmitterIndex, Seq: d.ID.Seq}
}

func (d Delayed) bytes() int { return len(d.EventID) + len(d.EventSource) + len(d.EventType) }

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

// placesOf returns the places of up to limit delayed events of one emitter that follow a cursor. late means that it has
// stopped early for lack of time, with at least one place.
func (s *Service) placesOf(ctx context.Context, e *fsm.EmitterInfo, after Cursor, limit int, stopAt time.Time) (places []Cursor, late bool, _ error) {
	// A paused queue keeps running, although it hands out no events.
	if e.Paused && e.Spec.Queue == nil {
		return nil, false, ErrPaused
	}

	// Among events with the cursor's time, those of earlier emitters are all done, and those of later ones all remain.
	request := listRequest{Ref: e.EmitterRef, After: emit.DelayedBatch{Due: after.Due, Last: after.Seq}}
	switch {
	case e.EmitterIndex < after.EmitterIndex:
		request.After.Last = math.MaxUint64
	case e.EmitterIndex > after.EmitterIndex:
		request.After.Last = 0
	}

	for len(places) < limit {
		if len(places) > 0 && time.Now().After(stopAt) {
			return places, true, nil
		}

		request.Limit = min(limit-len(places), batchesPerCall)
		batches, err := askOwner(ctx, s, e, listMethod, request)
		if err != nil {
			return nil, false, err
		}

		for _, batch := range batches {
			for seq := batch.First; seq <= batch.Last && len(places) < limit; seq++ {
				place := Cursor{Due: batch.Due, EmitterIndex: e.EmitterIndex, Seq: seq}
				if place.compare(after) > 0 {
					places = append(places, place)
				}
			}
			request.After = batch
		}

		if len(batches) < min(request.Limit, minBatchesPerCall) {
			break
		}
	}
	return places, false, nil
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
	return control.Delayed(ctx, q.After, min(q.Limit, batchesPerCall))
}
