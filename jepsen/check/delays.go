package check

import "time"

// Timing says when an emitter's events are due, and when they expire. The zero value sends them at once.
type Timing struct {
	Delay time.Duration            `json:",omitempty"` // after the commit
	DueAt map[string]time.Duration `json:",omitempty"` // by tenant, since the start of the run

	ExpireAfter time.Duration `json:",omitempty"` // after the due time; 0 is never
}

// Delays reports whether any event has to wait.
func (t Timing) Delays() bool { return t.Delay > 0 || len(t.DueAt) > 0 }

// due returns the due time of an event that was committed at the given time.
func (t Timing) due(v *fate, committed int64) int64 {
	return max(committed+int64(t.Delay), int64(t.DueAt[v.trait.Tenant]))
}

// clockError is how far the cluster's time may be ahead of the true time. Wrong wall clocks move it by at most 0.4 %.
func clockError(at int64) int64 { return int64(100*time.Millisecond) + at/250 }

// checkDelays verifies that no attempt begins before its events are due (P15). An event was committed after it was first sent.
func checkDelays(in Input, f *facts) *Result {
	r := newResult("delays")
	for _, a := range in.Attempts {
		e, judged := in.emitter(a.Emitter)
		if !judged || !e.Timing.Delays() {
			continue
		}

		at := in.since(a.At)
		for _, event := range a.Events {
			v := f.fateOf(e.Channel, event)
			if v == nil {
				continue
			}

			r.Numbers["events"]++
			due := e.Timing.due(v, v.sentAt)
			if at+clockError(at) < due {
				r.fail("%s got %s at %v, although it was not due before %v", e.Name, event, round(at), round(due))
			}
		}
	}

	return r.compared(int(r.Numbers["events"]), true, "no emitter of the workload has a delay")
}
