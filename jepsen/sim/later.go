package main

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"penstock/jepsen/check"
)

// drawLater returns a channel whose emitters delay their events. It has dice of its own, which leaves the other draws as they are.
func drawLater(p plan) (_ channel, wanted bool) {
	d := newDice(^p.Seed)
	if p.Tight || p.Flood || !d.oneIn(2) {
		return channel{}, false
	}

	c := drawChannel(d, "later", false)
	c.Rate = min(c.Rate, 4)
	for i := range c.Emitters {
		c.drawTiming(d, p, &c.Emitters[i])
	}
	return c, true
}

// drawTiming gives an emitter of the channel a delay or a deliver_at.
func (c channel) drawTiming(d dice, p plan, e *emitter) {
	if c.Order != "none" || e.Kind == "file" || d.oneIn(3) {
		e.Delay = time.Second + d.upTo(p.Time/2).Truncate(time.Second)
		return
	}
	e.Batch = 1
	e.DueAt = map[string]time.Duration{tenants[0]: d.upTo(p.Time), tenants[1]: d.upTo(p.Time)}
}

// delays reports whether an emitter of the channel delays its events.
func (c channel) delays() bool {
	return slices.ContainsFunc(c.Emitters, func(e emitter) bool { return e.Timing.Delays() })
}

// hasDeliverAt reports whether some events of the plan are due at a calendar time.
func (p plan) hasDeliverAt() bool {
	return p.Reminders || slices.ContainsFunc(p.Channels, func(c channel) bool {
		return slices.ContainsFunc(c.Emitters, func(e emitter) bool { return e.DueAt != nil })
	})
}

// longestDelay returns how long after the end of the steps an event may become due.
func (p plan) longestDelay() (longest time.Duration) {
	for _, c := range p.Channels {
		for _, e := range c.Emitters {
			longest = max(longest, e.Delay)
		}
	}
	return longest
}

// addTiming adds delay, deliver_at and expire_after to the spec of an emitter.
func addTiming(s object, t check.Timing) {
	if t.Delay > 0 {
		s["delay"] = t.Delay.String()
	}
	if t.ExpireAfter > 0 {
		s["expire_after"] = t.ExpireAfter.String()
	}

	expression := "null"
	for _, tenant := range slices.Sorted(maps.Keys(t.DueAt)) {
		expression = fmt.Sprintf("data.tenant == %q ? dyn(timestamp(%q)) : %s", tenant, runsBegin.Add(t.DueAt[tenant]).Format(time.RFC3339Nano), expression)
		s["deliver_at"] = expression
	}
}
