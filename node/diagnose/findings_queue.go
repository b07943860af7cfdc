package diagnose

import (
	"time"

	"penstock/client/apitype"
	"penstock/internal/words"
)

// unreceivedFor is how long an event may be ready before that is a finding. The alert QueueWaiting has the same limit.
const unreceivedFor = 10 * time.Minute

// queueFindings returns what is wrong with the workers of a queue. A queue without workers is no failing destination.
func (v *view) queueFindings(e *emitter) (all []apitype.Finding) {
	q := e.status.Queue
	if q == nil {
		return nil
	}
	if q.ReadyFor > unreceivedFor && !e.Ledger.Paused {
		f := apitype.Finding{
			Title: "Events wait for the workers of " + e.String(), Cause: "No worker has received an event lately",
			Consequence: v.waiting(e) + " At the backlog's limit, the channel rejects new events.",
			Remedy:      "Start workers for the queue " + e.Destination + ", or more of them.", Command: "penstock emitter show " + e.String(),
		}
		if v.now.Sub(q.LastReceive) < recently {
			f.Cause = "They acknowledge " + words.Rate(e.Recent.Delivered) + " events a second, and hold " + words.Count(q.Leased, "lease")
		}
		all = append(all, queueWaiting.of(apitype.Warning, f))
	}
	if q.Often > 0 {
		all = append(all, oftenReceived.of(apitype.Warning, apitype.Finding{
			Title: e.String() + " has " + words.Count(q.Often, "event") + " with 100 receives or more",
			Cause: "The workers fail, or take longer than the lease", Consequence: "The workers do the same work again and again.",
			Remedy:  "Fix the workers, lengthen the lease, or limit the receives with a redrive policy or retry.max_attempts.",
			Command: "penstock explain " + v.deps.Machine.MessageID(q.Example),
		}))
	}
	return all
}
