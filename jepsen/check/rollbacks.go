package check

import "slices"

// Rollback is the evidence of a channel whose nodes were started on older copies of their disks, without a recovery. Events that
// the copies lack had all been delivered by then, unless other nodes still have them.
type Rollback struct {
	// Emitters are those of the channel. Each selects all events, and has a destination that deduplicates.
	Emitters []string
	// Events were all acknowledged, either before or after the rollback.
	Events []string
	// Arrivals are in the order of time, and were read when nothing was pending any more.
	Arrivals []Arrival

	// Unbatched has, by emitter, the events that may have been in an open batch when the disks were copied. Such a batch has no id
	// yet, and the lost future may have filled it with other events, so these can take effect once more after the rollback.
	Unbatched map[string][]string
}

// Arrival is what a destination got under one id, by which it deduplicates.
type Arrival struct {
	Emitter string
	// ID is a batch id, a file name, the id of a message or a dead letter, or a sink's mark.
	ID     string
	Events []string
	// AfterRollback means that all nodes had gone back to their copies by then.
	AfterRollback bool

	// Seq and SettledBelow are those of a sink plugin, and 0 for other destinations.
	Seq, SettledBelow uint64
}

// checkRollbacks verifies that each acknowledged event takes effect exactly once at a destination that skips the ids it knows.
func checkRollbacks(in Input, _ *facts) *Result {
	r := newResult("rollbacks")
	for _, rollback := range in.Rollbacks {
		for _, emitter := range rollback.Emitters {
			arrivals := slices.DeleteFunc(slices.Clone(rollback.Arrivals), func(a Arrival) bool { return a.Emitter != emitter })
			checkEffects(r, rollback, emitter, arrivals)
			checkSettled(r, arrivals)
		}
	}
	return r.compared(int(r.Numbers["took effect"]), true, "no disk went back to an older copy")
}

// checkEffects plays the destination of one emitter.
func checkEffects(r *Result, rollback Rollback, emitter string, arrivals []Arrival) {
	eventsByID := map[string][]string{}
	effects := map[string]Arrival{} // by event

	for _, a := range arrivals {
		if first, known := eventsByID[a.ID]; known {
			r.Numbers["skipped as duplicates"]++
			if !slices.Equal(first, a.Events) {
				r.fail("%s got %v under the id %s, which already stands for %v", emitter, a.Events, a.ID, first)
			}
			continue
		}

		eventsByID[a.ID] = a.Events
		for _, event := range a.Events {
			earlier, repeated := effects[event]
			rebatched := a.AfterRollback && !earlier.AfterRollback && slices.Contains(rollback.Unbatched[emitter], event)
			if repeated && !rebatched {
				r.fail("%s took effect twice at %s, under the ids %s and %s", event, emitter, earlier.ID, a.ID)
			}
			effects[event] = a
		}
	}

	for _, event := range rollback.Events {
		if _, tookEffect := effects[event]; !tookEffect {
			r.fail("%s was acknowledged, but never took effect at %s", event, emitter)
			continue
		}
		r.Numbers["took effect"]++
	}
}

// checkSettled verifies that a sink gets no event below a settled_below that it has seen. The exception is an event that was
// pending in the copy, because the cluster can't know that the lost future has settled it.
func checkSettled(r *Result, arrivals []Arrival) {
	var ever, sinceRollback uint64
	arrived := map[string]bool{}

	for _, a := range arrivals {
		bound := ever
		if a.AfterRollback && arrived[a.Events[0]] {
			bound = sinceRollback
		}
		if a.Seq < bound {
			r.fail("%s got %s with seq %d, after all below %d had been settled", a.Emitter, a.Events[0], a.Seq, bound)
		}

		arrived[a.Events[0]] = true
		ever = max(ever, a.SettledBelow)
		if a.AfterRollback {
			sinceRollback = max(sinceRollback, a.SettledBelow)
		}
	}
}
