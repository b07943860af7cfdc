package check

import (
	"math"
	"slices"
	"time"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// EmitterInfo is the contract of one emitter of the workload. Its name is unique in the run.
type EmitterInfo struct {
	Channel, Name string
	Kind          string // webhook, plugin or file
	Ordered       bool   // by key
	Total         bool   // across keys too
	AtMostOnce    bool

	// GivesUp means that a delivery can become a dead letter: after a permanent rejection, or when Budget is spent.
	GivesUp bool
	Budget  Budget

	// HoldsFailures means that an event holds its key if it fails in a filter, a transform or a sink. An event that was sent before
	// HoldsFrom may have become poison instead, because the channel or the feature level didn't allow that yet.
	HoldsFailures bool
	HoldsFrom     int64

	// Selections are in the order of the specs. Without any, the emitter gets every event.
	Selections []Selection
	// Passing means that the emitter did not exist for the whole run, so its ledger row counts only some events.
	Passing bool
	Joins   bool // it takes several batches in one attempt

	// SplitsBatches means that a webhook went from batches to batch.events: 1, so that it sends the older ones event by event.
	SplitsBatches bool

	// FailsUnsent means that an event can fail without a request, because a strict transform came after some verdicts, or
	// because an earlier event of a split batch has failed.
	FailsUnsent bool
	Timing      Timing

	// A limit of zero is not checked.
	BatchEvents, Concurrency int
	BackoffMax               time.Duration
	// Prompt is the time in which a healthy event must arrive while nothing disturbs the emitter.
	Prompt time.Duration
}

// Budget is how long an emitter retries.
type Budget int

// The budgets.
const (
	FourAttempts Budget = iota
	Days                // longer than any run
	Seconds             // it may end without an attempt, once the destination fails
)

// Selection is the types, the filter and the transform of one version of an emitter's spec. The harness does not know when exactly a
// change was committed, so the times of two selections overlap.
type Selection struct {
	From, Until int64    // since the start of the run
	Types       []string // nil: all
	Tenants     []string // nil: no filter
	Lenient     bool     // the filter doesn't fail for a garbled event
	None        bool     // the emitter is draining, or does not exist yet
	Transform   Transform
}

// ways is a set of things that an emitter may do with an event.
type ways uint8

const (
	sends ways = 1 << iota
	filters
	poisons
)

func (s Selection) decide(t history.Trait) ways {
	switch {
	case s.None, s.Types != nil && !slices.Contains(s.Types, t.Type):
		return filters
	case s.Tenants == nil:
		return sends
	case t.Garbled && !s.Lenient:
		return poisons
	case slices.Contains(s.Tenants, t.Tenant):
		return sends
	}
	return filters
}

// decide returns the decisions of all selections that may have been in force between from and to.
func (e EmitterInfo) decide(t history.Trait, from, to int64) (w ways) {
	if e.Selections == nil {
		return sends
	}

	for _, s := range e.Selections {
		if s.From <= to && from <= s.Until {
			w |= s.decide(t)
		}
	}
	return w
}

// first returns what the emitter may do with an event by itself, before any replay.
func (e EmitterInfo) first(v *fate) ways {
	if v == nil { // checkSet reports the unknown event
		return sends | filters | poisons
	}

	committed := int64(math.MaxInt64)
	if v.ok > 0 {
		committed = v.ackedAt
	}

	if !v.trait.Invalid {
		w := e.decide(v.trait, v.sentAt, committed)

		// The verdict uses the transform that is in force when it is made, which may be a later one.
		if v.trait.Garbled && w&sends != 0 && e.wasStrict() {
			w |= poisons
		}
		if w&poisons != 0 && e.HoldsFailures {
			w |= e.decideAgain(v)
		}
		return w
	}

	inactive := func(s Selection) bool { return s.None && s.From <= committed && v.sentAt <= s.Until }
	if slices.ContainsFunc(e.Selections, inactive) {
		return poisons | filters
	}
	return poisons
}

// decideAgain returns what may happen to an event that has failed and holds its key. Each later selection may judge it, even
// while the emitter drains.
func (e EmitterInfo) decideAgain(v *fate) (w ways) {
	for _, s := range e.Selections {
		if v.sentAt <= s.Until {
			s.None = false
			w |= s.decide(v.trait)
		}
	}
	return w
}

// everSelects reports whether the emitter has left out any events at some time.
func (e EmitterInfo) everSelects() bool {
	return slices.ContainsFunc(e.Selections, func(s Selection) bool { return s.Tenants != nil || s.Types != nil || s.None })
}

// posts reports whether a destination records the emitter's attempts.
func (e EmitterInfo) posts() bool { return e.Kind != "file" }

// emitter looks up an emitter by name. It returns false for one that is not checked.
func (in Input) emitter(name string) (EmitterInfo, bool) {
	i := slices.IndexFunc(in.Emitters, func(e EmitterInfo) bool { return e.Name == name })
	if i < 0 {
		return EmitterInfo{}, false
	}
	return in.Emitters[i], true
}

// acted reports whether any operator action matches.
func (in Input) acted(match func(history.Action) bool) bool {
	return slices.ContainsFunc(in.Actions, match)
}

// mayBeCopy reports whether an operator may have caused an attempt, with events outside their own batches and order.
func (in Input) mayBeCopy(attempt destination.Attempt) bool {
	at := in.since(attempt.At)
	return in.acted(func(a history.Action) bool {
		copies := a.Receiver == attempt.Emitter && (a.Emitter != a.Receiver || a.Kind == history.DeliveredJob)
		return copies && a.From <= at && at-int64(commitTimeout) <= a.To
	})
}

// discarded returns the most events that operators may have dropped at an emitter.
func (in Input) discarded(emitter string) (most int) {
	for _, a := range in.Actions {
		if a.Kind == history.Discard && a.Emitter == emitter {
			most += a.Events
		}
	}
	return most
}

// since converts a Unix time to nanoseconds since the start of the run.
func (in Input) since(unixNanos int64) int64 { return unixNanos - in.Began }
