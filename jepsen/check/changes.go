package check

import (
	"math"
	"slices"
	"time"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// Changes is a series of changes to the only emitter of a channel, with the events and replays that came in between.
type Changes struct {
	AtMostOnce bool
	Versions   []Version                // in the order in which they were applied
	Events     map[string]*ChangedEvent // by "SOURCE ID"
	Attempts   []destination.Attempt
	ResumedAt  int64 // when the operator began to end the only pause
}

// Version is the settings of the emitter after one change. A rollback repeats an earlier one, with its label.
type Version struct {
	Label     string // each request has it in a header and in its URL
	Selection Selection
	Delay     time.Duration
}

// Moment is when a request was first sent, and what its sender knew by then. The times alone would not do, because a response
// and the next request can have the same one.
type Moment struct {
	At      int64
	Version int  // the index of the latest version whose change had returned
	Paused  bool // the pause had returned
}

// ChangedEvent is one event of Changes.
type ChangedEvent struct {
	Trait    history.Trait
	Position string
	Sent     Moment
	AckedAt  int64
	// Replayed is set if the event was a dead letter, and an operator then asked for its only replay.
	Replayed *Moment
}

// checkChanges verifies that once a change or a pause has returned, later events and replays are handled only under that spec
// or a later one. An earlier event may be sent under any version since the one that selected it.
func checkChanges(in Input, _ *facts) *Result {
	r := newResult("changes")
	c := in.Changes
	if c == nil {
		return r.leaveOut(noActions)
	}

	attempted := map[string]bool{}
	for _, a := range c.Attempts {
		for _, event := range a.Events {
			attempted[event] = true
			r.Numbers["events"]++
			c.checkAttempt(r, a, event, in.since(a.At))
		}
	}

	// Holding events back from outdated settings must not lose them.
	for _, event := range sortedKeys(c.Events) {
		e := c.Events[event]
		selected := !slices.ContainsFunc(c.between(e.Sent.Version, e.AckedAt), func(v Version) bool { return !v.selects(e) })
		mayBeLost := c.AtMostOnce && overlaps(faultSpans(in, ""), e.Sent.At, math.MaxInt64)
		if selected && !attempted[event] && !mayBeLost {
			r.fail("%s was accepted at %v, and never sent", event, round(e.AckedAt))
		}
	}

	return r.compared(int(r.Numbers["events"]), true, noActions)
}

func (c Changes) checkAttempt(r *Result, a destination.Attempt, event string, at int64) {
	e := c.Events[event]
	if e == nil {
		r.fail("%s got %s, which nobody sent", a.Emitter, event)
		return
	}
	if e.Sent.Paused && at < c.ResumedAt {
		r.fail("%s got %s at %v, although it was paused before that event was accepted", a.Emitter, event, round(at))
	}

	// If the event raced with a change, and only the new version selects it, then it was accepted under the new one.
	skipped := slices.IndexFunc(c.between(e.Sent.Version, e.AckedAt), func(v Version) bool { return v.selects(e) })
	if skipped < 0 {
		r.fail("%s got %s %+v, which it did not select when that was accepted", a.Emitter, event, e.Trait)
		return
	}
	accepted := e.Sent.Version + skipped

	oldest, cause := accepted, "accepted"
	if e.Replayed != nil && e.Replayed.At <= at {
		oldest, cause = max(accepted, e.Replayed.Version), "replayed"
		r.Numbers["replayed"]++
	}

	fits := func(v Version) bool {
		return v.Label == a.HeaderLabel && v.Label == a.URLLabel && slices.Equal(v.Selection.Transform.LeavesOut, a.Lacks[event])
	}
	if !slices.ContainsFunc(c.between(oldest, at), fits) {
		r.fail("%s was %s under %s, but sent at %v with the header of %s, to the URL of %s, and without %v",
			event, cause, c.Versions[oldest].Label, round(at), a.HeaderLabel, a.URLLabel, a.Lacks[event])
	}

	// A longer delay doesn't reschedule an event that has had an attempt, so the shortest one counts.
	isDue := func(v Version) bool { return e.Sent.At+int64(v.Delay) <= at+clockError(at) }
	if !slices.ContainsFunc(c.between(accepted, at), isDue) {
		r.fail("%s was accepted under %s, but sent at %v, before its delay had passed", event, c.Versions[accepted].Label, round(at))
	}
}

// between returns the version with the index first, and the later ones whose change had begun by the given time.
func (c Changes) between(first int, until int64) []Version {
	end := first + 1
	for end < len(c.Versions) && c.Versions[end].Selection.From <= until {
		end++
	}
	return c.Versions[first:end]
}

func (v Version) selects(e *ChangedEvent) bool { return v.Selection.decide(e.Trait) == sends }
