package check

import (
	"strings"

	"penstock/jepsen/history"
)

// checkKeyOrder verifies that the first arrivals of each key are in log order, and with order total those of all keys.
// Each key belongs to one writer, which numbers its events. A duplicate may come late, and so may a replay of an event
// that was poison or a dead letter. A job of delivered events has an order of its own, which only a sink can tell apart.
func checkKeyOrder(in Input, f *facts) *Result {
	r := newResult("order per key")
	ordered, keys := false, 0
	for _, e := range in.Emitters {
		if !e.posts() || !e.Ordered {
			continue
		}
		ordered = true

		byJob := map[string]*order{}
		pendingDuringJob := map[string]bool{}
		for _, a := range in.Attempts {
			if a.Emitter != e.Name {
				continue
			}
			if byJob[a.Job] == nil {
				byJob[a.Job] = newOrder(f, e)
			}
			for _, event := range a.KeptEvents() {
				if a.Job == "" && in.mayBeCopy(a) {
					pendingDuringJob[event] = true
				}

				// A job may pass over a pending or rejected event, and its next owner may send it after all.
				if pendingDuringJob[event] || (a.Job != "" && f.tries[e.Name+" "+event].rejected > 0) {
					byJob[a.Job].seen[event] = true
				}
				byJob[a.Job].arrive(r, event)
			}
		}

		for _, o := range byJob {
			r.Numbers["keys "+e.Name] += int64(len(o.last))
			keys += len(o.last)
		}
	}

	return r.compared(keys, !ordered, "no channel of the workload is ordered")
}

// order follows the first arrivals at one emitter.
type order struct {
	f         *facts
	e         EmitterInfo
	positions map[string]string // by event
	seen      map[string]bool
	last      map[string]uint64 // by source and key: the highest number
	furthest  string            // the highest position
}

func newOrder(f *facts, e EmitterInfo) *order {
	o := &order{f: f, e: e, positions: map[string]string{}, seen: map[string]bool{}, last: map[string]uint64{}}
	for _, s := range f.due(e.Channel) {
		o.positions[s.Source+" "+s.ID] = s.Position
	}
	return o
}

// arrive records the first delivery of an event, and fails the check if it is out of order.
func (o *order) arrive(r *Result, event string) {
	source, id, _ := strings.Cut(event, " ")
	n, numbered := number(id)
	if !numbered || o.seen[event] {
		return
	}
	o.seen[event] = true

	v, trait := o.f.fateOf(o.e.Channel, event), history.Trait{}
	if v != nil {
		trait = v.trait
	}
	stream, position := source+" "+trait.Key, o.positions[event]

	switch {
	case mayBePoison(o.f, o.e, event):
		return // an operator may replay it at any time, also before an earlier event that is stuck
	case mayGiveUp(o.f, o.e, event):
	case n < o.last[stream]:
		r.fail("%s got %s of %s first after number %d", o.e.Name, id, source, o.last[stream])
	case o.e.Total && position != "" && comparePositions(position, o.furthest) < 0:
		r.fail("%s got %s at %s first after the event at %s", o.e.Name, event, position, o.furthest)
	}

	o.last[stream] = max(o.last[stream], n)
	if comparePositions(position, o.furthest) > 0 {
		o.furthest = position
	}
}
