package check

import (
	"slices"
	"time"

	"penstock/jepsen/client"
)

const (
	// maxRetries is the default of dead_letter.max_retries, which no workload changes.
	maxRetries = 5
	// ShortTTL is the retry.ttl of the budget Seconds.
	ShortTTL = 10 * time.Second
	// ttlSlack allows for the difference between the cluster's clock and the destination's, and for slow responses.
	ttlSlack = 3 * time.Second
)

// checkExhausted verifies that no event was left to an operator before its destination had seen all of its automatic attempts.
func checkExhausted(in Input, f *facts) *Result {
	r := newResult("exhausted")

	for _, e := range in.Emitters {
		if e.FailsUnsent || e.BackoffMax == 0 {
			continue
		}

		eventAt := map[string]string{}
		for _, s := range f.due(e.Channel) {
			eventAt[s.Position] = s.Source + " " + s.ID
		}

		for _, d := range slices.Concat(in.Final.Exhausted, in.Final.DeadLetters[e.Channel]) {
			event, known := eventAt[d.Position]
			if d.Emitter != e.Name || !d.Exhausted || !known {
				continue
			}

			r.Numbers["events"]++
			if t := f.tries[e.Name+" "+event]; !mayBeExhausted(e, d, t) {
				r.fail("%s has exhausted its retries at %s after only %d attempts in %v", event, e.Name, t.all, round(t.lastRejection-t.first))
			}
		}
	}

	return r.compared(int(r.Numbers["events"]), true, "no event was exhausted")
}

func mayBeExhausted(e EmitterInfo, d client.DeadLetter, t tried) bool {
	switch {
	case e.Budget == Days:
		return false
	case e.Budget == FourAttempts:
		// A parked event has since been resent, and that attempt was not an automatic one.
		resends := 0
		if d.State == "parked" && t.all > t.rejected {
			resends = 1
		}
		return t.all-resends >= strictAttempts+maxRetries
	case d.State == "parked":
		return time.Duration(t.lastRejection-t.first) >= ShortTTL+maxRetries*e.BackoffMax-ttlSlack
	}

	// In an outage, the TTL may have ended without an attempt.
	return t.all >= maxRetries
}
