package spec

import (
	"slices"
	"time"
)

// MaxDelay is the longest time between the commit of an event and its due time.
const MaxDelay = 30 * 24 * time.Hour

// Delays reports whether the emitter has a delay or a deliver_at.
func (e *Emitter) Delays() bool { return e.Delay > 0 || e.DeliverAt != "" }

// MayHaveDelayed reports whether an event of the emitter may not be due. An SQS message can bring its own delay.
func (e *Emitter) MayHaveDelayed() bool { return e.Delays() || e.Queue != nil }

// TakesCopies reports whether nodes append copies of events to the channel: for a queue, or to replay an event that is not due.
func (c *Channel) TakesCopies() bool {
	return slices.ContainsFunc(c.Emitters, func(e Emitter) bool { return e.MayHaveDelayed() })
}

// EstimateDue returns the due time of an event with the given commit time. It returns zero if the event is not due yet, or
// if the due time depends on the event's content.
func (e *Emitter) EstimateDue(committed, now time.Time) time.Time {
	due := committed.Add(e.Delay.Duration())
	if e.DeliverAt != "" || (e.Delay > 0 && due.After(now)) {
		return time.Time{}
	}
	return due
}

// validateDelays checks each emitter's delay, deliver_at and expire_after. It needs the channel's order, because events with
// their own delivery times overtake each other.
func (c *Channel) validateDelays(p *problems) {
	for _, e := range c.Emitters {
		path := "emitters[" + e.Name + "]"
		checkKey(p, path+".delay", &e, &e.Delay)
		e.validateExpiry(p, path+".expire_after")
		p.expression(path+".deliver_at", e.DeliverAt)
		switch {
		case e.DeliverAt == "":
		case e.Delay != 0:
			p.add(path+".deliver_at", "cannot be used with delay; add a duration in the expression instead")
		case c.Order != OrderNone:
			p.add(path+".deliver_at", "needs order: none, because events with different times overtake each other; delay keeps the order")
		case e.Batch.Events != 1:
			p.add(path+".deliver_at", "needs batch.events: 1, because each event has its own time")
		}
	}
}

func (e *Emitter) validateExpiry(p *problems, path string) {
	if e.ExpireAfter == 0 {
		return
	}

	checkKey(p, path, e, &e.ExpireAfter)
	if e.Batch.Events > 1 && e.Delay+e.ExpireAfter <= e.Batch.Linger {
		p.add(path, "must be longer than batch.linger (%v), or events would expire while their batch is still open", e.Batch.Linger)
	}
}
