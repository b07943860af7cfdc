package diagnose

import (
	"math"
	"time"

	"penstock/internal/delivery"
	"penstock/node/history"
)

// shortestQuotaWait is the number of steps without a delivery that count as a wait for a quota. Shorter waits average out
// in any trend.
const shortestQuotaWait = 3

// quotaRate returns how many events a second the destination's quota lets through, or +Inf if no quota is known.
//
// A quota lets events through in bursts, so a rate is only true over a whole period, with one wait and one burst. Finding a
// period takes two waits, so a single outage doesn't count against a backlog that has been draining since.
func (v *view) quotaRate(e *emitter) float64 {
	failure := e.status.LastFailure
	if failure == nil || (failure.Class != delivery.ClassRateLimited && !v.isRateLimited(e)) {
		return math.Inf(1)
	}

	steps := v.stepsWithin(e, v.watched(e, history.Spans[0].Length))
	edges := waitEdges(steps)
	if len(edges) < 3 {
		return math.Inf(1)
	}

	// Beginnings and ends alternate, so these two edges are of the same kind.
	first, last := edges[len(edges)-3], edges[len(edges)-1]
	period := steps[first : last+1]

	// The quota doesn't apply if these waits had another cause, or if the current burst has clearly exceeded it.
	const clearly = 1.25
	lifted := deliveredIn(steps[last+1:]) > clearly*deliveredIn(period[1:])
	if lifted || failure.At.Before(time.Unix(period[0].At, 0)) {
		return math.Inf(1)
	}

	_, leaving := ratesOf(period)
	return leaving
}

func deliveredIn(steps []history.Step) (events float32) {
	for _, s := range steps {
		events += s.Delivered
	}
	return events
}

// waitEdges returns the index of the step before each beginning and each end of a wait, in which events were pending but
// none was delivered.
func waitEdges(steps []history.Step) (edges []int) {
	idle := 0
	for i := 1; i < len(steps); i++ {
		if steps[i].Delivered == 0 && steps[i].Pending > 0 {
			idle++
			if idle == shortestQuotaWait {
				edges = append(edges, i-idle)
			}
			continue
		}

		if idle >= shortestQuotaWait {
			edges = append(edges, i-1)
		}
		idle = 0
	}
	return edges
}
