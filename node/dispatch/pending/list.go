package pending

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/dispatch/bulk"
)

// Events that are due one after the other may be anywhere in the log, and reading one costs as much as its whole request. So a
// list takes a window, which is a stretch of it, and reads that in the order of the log. A large window costs a pass over the log,
// which can take several requests and fill several pages, so the node keeps it between them.
const (
	// MaxPage is the most events on one page of a list.
	MaxPage = 20_000
	// maxPageBytes limits the ids, sources and types that one page holds.
	maxPageBytes = 2 << 20

	// firstWindow is small, so that the beginning of a list comes at once.
	firstWindow = 1000

	// maxGap is the furthest that the next event of a window may be for a read to go on to it, which is cheaper than a new read.
	maxGap = 16
	// eventsPerRead limits the events of a window that one read is planned for.
	eventsPerRead = 64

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
	if c.Due != other.Due {
		return cmp.Compare(c.Due, other.Due)
	}
	return cmp.Or(cmp.Compare(c.EmitterIndex, other.EmitterIndex), cmp.Compare(c.Seq, other.Seq))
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
	// Scope is the same for two queries only if they are for the same emitters and selectors. Selection can't tell, because a time
	// such as "2h ago" moves from page to page.
	Scope string

	// These come from the Next of the previous page, and are zero for the first.
	After  Cursor
	Window int    // the number of events to examine, unless the node has kept a window
	ListID uint32 // tells the list from others with the same scope, whose windows may be older than it
}

// Page is a part of the list of delayed events. It may have few events or none, although more follow.
type Page struct {
	Events []Delayed
	Next   *Query // nil at the end of the list
}

// List returns the next selected events of one channel's emitters.
func (s *Service) List(ctx context.Context, emitters []fsm.EmitterInfo, q Query) (Page, error) {
	// A quarter of the time is for asking the owners, and reading ends at half. The rest allows for a step that overruns.
	began, quarter := time.Now(), peer.TimeLeft(ctx)/4

	for q.ListID == 0 {
		q.ListID = rand.Uint32()
	}
	key := listKey{scope: q.Scope, id: q.ListID}

	w := s.windows.take(key)
	if w == nil || !w.continuesAt(q.After) {
		var err error
		if w, err = s.windowAfter(ctx, emitters, q.After, q.windowSize(), began.Add(quarter)); err != nil {
			return Page{}, err
		}
	}

	for i := range emitters {
		done, err := s.readWindow(ctx, &emitters[i], w, q.Selection, began.Add(2*quarter))
		if err != nil {
			return Page{}, listError(&emitters[i], err)
		}
		if !done {
			// Any unread event may be the next one, so this page stays empty.
			return Page{Next: &q}, s.windows.keep(key, w)
		}
	}
	w.finish()

	// An event may have been cancelled or sent since an earlier request read it.
	events, rest := w.page(q.After, q.Limit, func(id ID) bool {
		_, pending := s.deps.Machine.PendingRange(id.Ref, id.Seq, id.Seq)
		return pending
	})

	switch {
	case rest:
		// If the window is lost, or there is no room for it, the next page reads one of the same size.
		q.After = events[len(events)-1].place()
		_ = s.windows.keep(key, w)
	case w.goesOn:
		q.After, q.Window = w.last, w.nextSize(q.Limit)
	default:
		return Page{Events: events}, nil
	}
	return Page{Events: events, Next: &q}, nil
}

func (q Query) windowSize() int {
	size := cmp.Or(q.Window, min(q.Limit, firstWindow))
	if q.Selection == (Selection{}) {
		return min(size, maxFound)
	}
	return min(size, maxWindow)
}

func listError(e *fsm.EmitterInfo, err error) error {
	return fmt.Errorf("list the delayed events of %s/%s: %w", e.Channel, e.Emitter, err)
}

// windowAfter returns an unread window of up to size events that follow a cursor.
func (s *Service) windowAfter(ctx context.Context, emitters []fsm.EmitterInfo, after Cursor, size int, stopAt time.Time) (*window, error) {
	var places []Cursor
	goesOn := false
	for i := range emitters {
		e := &emitters[i]
		if e.Pending == 0 || !e.Spec.MayHaveDelayed() {
			continue
		}

		// Ask for one event more than needed, to learn whether the list goes on.
		own, late, err := s.placesOf(ctx, e, after, size+1, stopAt)
		if err != nil {
			return nil, listError(e, err)
		}

		// The window must not reach beyond the places that are known of this emitter.
		if late {
			size, goesOn = min(size, len(own)), true
		}

		places = append(places, own...)
		slices.SortFunc(places, Cursor.compare)
		if len(places) > size {
			places, goesOn = places[:size], true
		}
	}
	return newWindow(after, places, goesOn), nil
}

// readWindow reads one emitter's unread events of a window, in the order of the log, and reports whether none is left. It reads
// at least one, so that a list ends however slow the disk is.
func (s *Service) readWindow(ctx context.Context, e *fsm.EmitterInfo, w *window, selection Selection, stopAt time.Time) (done bool, _ error) {
	unread := w.unread[e.EmitterIndex]
	if len(unread) == 0 {
		return true, nil
	}

	skipTo := func(seq uint64) {
		for len(unread) > 0 && (unread[0].Seq < seq || !w.has(unread[0])) {
			unread = unread[1:]
		}
	}

	nextRun := func(ref delivery.EmitterRef, first, last uint64) (fsm.Batch, bool) {
		for skipTo(first); len(unread) > 0 && unread[0].Seq <= last; {
			end := min(endOfRead(unread), last)
			if run, ok := s.deps.Machine.PendingRange(ref, unread[0].Seq, end); ok {
				return run, true
			}
			skipTo(end + 1)
		}
		return fsm.Batch{}, false
	}

	_, err := s.visitRuns(ctx, e, nextRun, 1, math.MaxUint64-1, func(d *emit.Delivery, invalid bool) bool {
		if skipTo(d.Seq); len(unread) == 0 || unread[0].Seq != d.Seq {
			return true
		}

		if !invalid && selection.selects(d) {
			w.add(describe(e, d, unread[0].Due))
		}
		unread = unread[1:]
		return time.Now().Before(stopAt)
	})

	w.unread[e.EmitterIndex] = unread
	return len(unread) == 0, err
}

// endOfRead returns the sequence number up to which to read at once, from the first of some places in the order of the log.
func endOfRead(places []Cursor) uint64 {
	end := places[0].Seq
	for _, next := range places[1:min(len(places), eventsPerRead)] {
		if next.Seq-end > maxGap {
			break
		}
		end = next.Seq
	}
	return end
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
	if e.Owner == "" {
		return nil, false, ErrNoOwner
	}

	// Among events with the cursor's time, those of earlier emitters are all done, and those of later ones all remain.
	request := listRequest{
		Ref:    e.EmitterRef,
		After:  emit.DelayedBatch{Due: after.Due, Last: after.Seq},
		Binary: s.deps.Machine.RespondsInBinary(),
	}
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
		batches, err := bulk.Call(ctx, s.deps.Cluster, e.Owner, listMethod, request)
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

const listMethod peer.Method[listRequest, delayedBatches] = "delayed.list"

type listRequest struct {
	Ref    delivery.EmitterRef `json:"ref"`
	After  emit.DelayedBatch   `json:"after"`
	Limit  int                 `json:"limit"`
	Binary bool                `json:"binary,omitempty"`
}

// WantsBinary implements bulk.Request.
func (q listRequest) WantsBinary() bool { return q.Binary }

type delayedBatches []emit.DelayedBatch

// batchBytes is the size of a batch in binary: Due, First and Last, each little-endian.
const batchBytes = 24

// Encode implements bulk.Response.
func (all *delayedBatches) Encode() []byte {
	data := make([]byte, 0, len(*all)*batchBytes)
	for _, batch := range *all {
		data = binary.LittleEndian.AppendUint64(data, uint64(batch.Due))
		data = binary.LittleEndian.AppendUint64(data, batch.First)
		data = binary.LittleEndian.AppendUint64(data, batch.Last)
	}
	return data
}

// Decode implements bulk.Response.
func (all *delayedBatches) Decode(data []byte) error {
	if len(data)%batchBytes != 0 {
		return fmt.Errorf("%d bytes are no whole number of delayed batches", len(data))
	}

	*all = make(delayedBatches, 0, len(data)/batchBytes)
	for batch := range slices.Chunk(data, batchBytes) {
		*all = append(*all, emit.DelayedBatch{
			Due:   int64(binary.LittleEndian.Uint64(batch)),
			First: binary.LittleEndian.Uint64(batch[8:]),
			Last:  binary.LittleEndian.Uint64(batch[16:]),
		})
	}
	return nil
}

func (s *Service) listHere(ctx context.Context, q listRequest) (delayedBatches, error) {
	control, err := s.control(q.Ref)
	if err != nil {
		return nil, err
	}
	return control.Delayed(ctx, q.After, min(q.Limit, batchesPerCall))
}
