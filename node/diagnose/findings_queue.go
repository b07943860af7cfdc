package diagnose

import (
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// queueFindings returns what is wrong with the workers of a queue. A lack of workers is reported by behindFinding.
func (v *view) queueFindings(e *emitter) (all []apitype.Finding) {
	q := e.status.Queue
	if q == nil {
		return all
	}
	if q.Often > 0 {
		all = append(all, oftenReceived.of(apitype.Warning, apitype.Finding{
			Title:       e.String() + " has " + humanize.Count(q.Often, "event") + " with 100 receives or more",
			Cause:       "The workers are failing, or take longer than the lease",
			Consequence: "The workers do the same work again and again.",
			Remedy:      "Fix the workers, lengthen the lease, or limit the receives with a redrive policy or retry.max_attempts.",
			Command:     "penstock explain " + v.deps.Machine.MessageID(q.Example),
			Event:       &apitype.FindingEvent{Position: apitype.Position(q.Example)},
		}))
	}
	return all
}
