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
	period := steps[edges[len(edges)-3] : edges[len(edges)-1]+1]
	began, ended := time.Unix(period[0].At, 0), time.Unix(period[len(period)-1].At, 0)

	// The quota no longer applies if these waits had another cause, or if two periods have passed without a new one.
	if failure.At.Before(began) || v.now.Sub(ended) > 2*ended.Sub(began) {
		return math.Inf(1)
	}

	_, leaving := ratesOf(period)
	return leaving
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
