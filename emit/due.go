package emit

import (
	"context"
	"strconv"
	"time"

	"penstock/event"
	"penstock/internal/calendar"
	"penstock/internal/expr"
	"penstock/internal/spec"
)

// Timetable computes when the events of one emitter are due. Nothing is stored, because the time follows from the event,
// its commit, the spec and the calendar, so every node and every owner gets the same result. It is safe for concurrent use.
type Timetable struct {
	delay     time.Duration
	order     spec.Order
	deliverAt *Transformer // nil without an expression
	calendar  func() calendar.Calendar
}

// NewTimetable returns the Timetable of an emitter on a channel with this order.
func NewTimetable(e *spec.Emitter, order spec.Order, deps ExpressionDeps) *Timetable {
	t := &Timetable{
		delay:     e.Delay.Duration(),
		order:     order,
		deliverAt: newTransformer(spec.Transform{DeliverAt: e.DeliverAt}, nil, deps),
		calendar:  deps.Calendar,
	}
	if t.calendar == nil {
		t.calendar = func() calendar.Calendar { return calendar.Calendar{} }
	}
	return t
}

// Due returns the value for Delivery.Due. The limit of deliver_at counts from limitFrom, which is d.Accepted except in a
// replay. It fails if the expression does, or because ctx has ended.
func (t *Timetable) Due(ctx context.Context, d *Delivery, limitFrom int64) (int64, error) {
	cal := t.calendar()
	due := t.endOfDelay(d, cal)
	if t.deliverAt == nil {
		return due, nil
	}

	out, err := t.deliverAt.apply(ctx, expr.NewInput(d.Event).CommittedAt(cal.LimitFrom(limitFrom)))
	if err != nil {
		return 0, err
	}
	if out.DeliverAt.After(cal.CurrentTime(d.Accepted)) {
		due = max(due, cal.CurrentStamp(out.DeliverAt))
	}
	return due, nil
}

// endOfDelay returns the time at which an event's delay ends, or 0 if it has none. On an ordered channel all events have
// the emitter's delay, even the copies of a replay, because a shorter one would overtake earlier events.
func (t *Timetable) endOfDelay(d *Delivery, cal calendar.Calendar) int64 {
	delay, from := t.delay, d.Accepted
	if original, restored := ownNumber(&d.Event, event.ExtensionRestored); restored {
		// Restored copies are in the order of their originals, so they cannot overtake each other.
		from = original
	}

	if t.order == spec.OrderNone {
		if seconds, ok := ownNumber(&d.Event, event.ExtensionDelay); ok {
			delay = time.Duration(seconds) * time.Second
		}
		if _, replayed := d.Event.Extension(event.ExtensionReplay); replayed {
			millis, _ := ownNumber(&d.Event, event.ExtensionSent)
			from = time.UnixMilli(millis + 1).UnixNano() // it was rounded down
		}
	}

	if due := cal.Add(from, delay); delay > 0 && due > d.Accepted {
		return due
	}
	return 0
}

// ownNumber returns the value of a numeric extension, and whether the event has it. Only nodes write these extensions, so
// the value is always valid.
func ownNumber(e *event.Event, extension string) (int64, bool) {
	text, ok := e.Extension(extension)
	n, _ := strconv.ParseInt(text, 10, 64)
	return n, ok
}

// CancelSlack is the safety margin that guarantees that a cancelled event is never attempted, without requiring an extra
// commit for other deliveries.
//
// An owner catches up with the log no more than CancelSlack before a batch is due, and reads the batch after that. A
// cancellation is confirmed only if its commit is known two CancelSlack before the due time. So the owner has seen every
// confirmed cancellation, as long as two nodes' copies of the cluster's time differ by less than CancelSlack.
//
//	     -3 s                -2 s                  -1 s                due
//	──────┼───────────────────┼─────────────────────┼───────────────────┼──>
//	 last proposal    last confirmation    the owner catches up    the attempt
const CancelSlack = time.Second

// LatestDue returns the time at which a batch is due, or 0.
func LatestDue(deliveries []Delivery) (due int64) {
	for i := range deliveries {
		if !unsendable(&deliveries[i]) {
			due = max(due, deliveries[i].Due)
		}
	}
	return due
}
