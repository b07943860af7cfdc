package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/storage/logread"
)

// ID names a pending delivery. Unlike the id of a dead letter it can be parsed, because no table could look it up.
type ID struct {
	Ref delivery.EmitterRef `json:"ref"`
	Seq uint64              `json:"seq"`
}

const idFormat = "delayed-%d-%d-%d"

// Text returns the form that users see. It has the event's mark, so that it names no other event after a restore.
func (id ID) Text(m *fsm.Machine) string {
	return fmt.Sprintf(idFormat, id.Ref.ChannelIndex, id.Ref.EmitterIndex, m.Marks(id.Ref.ChannelIndex).Of(id.Seq))
}

// ParseID is the inverse of ID.Text. It accepts no other spelling, and no id of an event that the channel doesn't have.
func ParseID(m *fsm.Machine, text string) (id ID, ok bool) {
	var mark uint64
	if _, err := fmt.Sscanf(text, idFormat, &id.Ref.ChannelIndex, &id.Ref.EmitterIndex, &mark); err != nil {
		return id, false
	}

	id.Seq, ok = m.Marks(id.Ref.ChannelIndex).Seq(mark)
	return id, ok && id.Text(m) == text
}

// Selection chooses among pending events. Its zero value selects all.
type Selection struct {
	// Type is an event type, or a prefix followed by *.
	Type string `json:"type,omitempty"`
	// Since and Until are the earliest and the latest stamp of the event's commit, or 0 for no limit.
	Since int64 `json:"since,omitempty"`
	Until int64 `json:"until,omitempty"`

	// These need feature level 2. Key is an order key.
	Key      string         `json:"key,omitempty"`
	EventID  string         `json:"event_id,omitempty"`
	Position event.Position `json:"position,omitzero"`
}

// NamesEvents reports whether the selection is for certain events, or those of one key. A purge then takes them in any state.
func (s Selection) NamesEvents() bool { return s.Key != "" || s.EventID != "" || !s.Position.IsZero() }

func (s Selection) selects(d *emit.Delivery) bool {
	if d.Accepted < s.Since || (s.Until != 0 && d.Accepted > s.Until) {
		return false
	}
	if (s.Key != "" && d.Event.OrderKey() != s.Key) || (s.EventID != "" && d.Event.ID != s.EventID) {
		return false
	}
	if !s.Position.IsZero() && d.Position != s.Position {
		return false
	}

	rule := fsm.Job{JobStart: command.JobStart{Type: s.Type}}
	return rule.SelectsType(d.Event.Type)
}

// visitPending calls visit for the pending events in first..last that the emitter may send, in order, until visit returns
// false. It reads no resolved event, because the log may have dropped those. The deliveries have no due time yet, and share
// the memory of their request. next is the first sequence number that it has not dealt with, also after an error.
func (s *Service) visitPending(ctx context.Context, e *fsm.EmitterInfo, first, last uint64, visit func(*emit.Delivery) bool) (next uint64, err error) {
	return s.visitRuns(ctx, e, s.deps.Machine.PendingRange, first, last, func(d *emit.Delivery, invalid bool) bool {
		return invalid || visit(d)
	})
}

// visitCancellable is like visitPending, but also visits invalid events and open poison.
func (s *Service) visitCancellable(ctx context.Context, e *fsm.EmitterInfo, first, last uint64, visit visitor) (next uint64, err error) {
	return s.visitRuns(ctx, e, s.deps.Machine.CancellableRange, first, last, visit)
}

type (
	// visitor gets an event, and whether it was accepted as invalid. It returns false to stop.
	visitor func(d *emit.Delivery, invalid bool) bool
	// runFinder returns the first run of events to visit in first..last.
	runFinder func(ref delivery.EmitterRef, first, last uint64) (fsm.Batch, bool)
)

func (s *Service) visitRuns(ctx context.Context, e *fsm.EmitterInfo, nextRun runFinder, first, last uint64, visit visitor) (next uint64, err error) {
	var cursor logread.Cursor
	next = first
	for more := true; more; {
		run, ok := nextRun(e.EmitterRef, next, last)
		if !ok {
			return last + 1, nil
		}
		next = run.First

		var decodeErr error
		applied, _ := s.deps.Machine.Applied()
		err := s.deps.Reader.Numbered(ctx, e.ChannelIndex, run.First, applied, &cursor, func(n logread.Numbered) bool {
			envelope := n.Request.Envelope(n.I)
			d := emit.Delivery{Seq: n.Seq, Position: n.Position(), OrderKey: envelope.OrderKey, Accepted: n.Request.StampOf(n.I)}
			if d.Event, decodeErr = n.Event(); decodeErr != nil {
				return false
			}

			if !d.Event.Addressees().Excludes(e.Emitter) {
				more = visit(&d, envelope.Flags&event.FlagPoison != 0)
			}

			next = n.Seq + 1
			return more && next <= run.Last
		})

		if !more || next > run.Last {
			continue
		}

		// A read may fail because its event was resolved, and deleted, in the meantime. A lost dead letter can't be sent either.
		_, stillWanted := nextRun(e.EmitterRef, next, next)
		lostLetter := errors.As(err, new(*logread.LostError)) && s.deps.Machine.Resolved(e.EmitterRef, next)
		if ctx.Err() != nil || (stillWanted && !lostLetter) {
			return next, fmt.Errorf("read event %d of the channel: %w", next, cmp.Or(decodeErr, err, errLogEnds))
		}
		next++
	}
	return next, nil
}

var errLogEnds = errors.New("the log ends before it")

// timetable computes the due times of one emitter.
type timetable struct{ *emit.Timetable }

func (s *Service) timetableOf(e *fsm.EmitterInfo) timetable {
	return timetable{emit.NewTimetable(&e.Spec, e.Order, s.deps.Sinks.For(e.EmitterRef, e.Epoch).Expressions())}
}

// dueOf returns the time at which an event is due, or 0 if it has no delay. It reports false if ctx has ended, or if
// deliver_at fails and the event will therefore be poison.
func (t timetable) dueOf(ctx context.Context, d *emit.Delivery) (due int64, ok bool) {
	due, err := t.Due(ctx, d, d.Accepted)
	return due, err == nil
}

// DueOf returns the cluster's time at which a delayed event is sent, which is that of its batch. It needs no owner, so it
// also works during a pause. It reports false for an event that is due, resolved or poison, and if the log cannot be read.
func (s *Service) DueOf(ctx context.Context, id ID) (due int64, delayed bool) {
	e, ok := s.deps.Machine.Emitter(id.Ref)
	if !ok || !e.Spec.MayHaveDelayed() || id.Seq > e.DecidedSeq {
		return 0, false
	}
	batch, closed := s.deps.Machine.BatchOf(id.Ref, id.Seq)
	if _, tried := s.deps.Machine.Retry(id.Ref, batch.First); tried || !closed {
		return 0, false
	}

	times := s.timetableOf(&e)
	found := false
	_, err := s.visitPending(ctx, &e, batch.First, batch.Last, func(d *emit.Delivery) bool {
		own, ok := times.dueOf(ctx, d)
		due = max(due, own)
		found = found || (ok && d.Seq == id.Seq)
		return true
	})
	return due, err == nil && found && due > s.sentUntil()
}

// sentUntil returns the stamp up to which due events may have been sent. That is the present, unless the cluster is held.
func (s *Service) sentUntil() int64 {
	return cmp.Or(s.deps.Machine.HeldSince(), s.deps.Cluster.Now().UnixNano())
}
