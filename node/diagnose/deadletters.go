package diagnose

import (
	"slices"
	"time"

	"penstock/fsm"
	"penstock/node/dispatch/deadletter"
	"penstock/node/history"
)

const (
	// criticalOneIn is the share of an emitter's recent outcomes from which dead letters are critical. Most APIs reject a few
	// events, such as those with a mistyped address.
	criticalOneIn = 10
	// letterCommitTime is how long after its last attempt a dead letter may be stamped. A delivery in that time counts as a
	// later one, or the few rejections in a short burst would seem to be all that has happened since.
	letterCommitTime = 2 * time.Second
)

// hasManyDeadLetters reports whether the emitter has at least two new dead letters, and they are either a large share of its
// recent outcomes, or all that has happened since the first of them. groups are the emitter's own.
func (v *view) hasManyDeadLetters(e *emitter, groups []*deadletter.Group) bool {
	previous, ok := secondNewestLetter(groups)
	if !ok || e.Ledger.Dead < 2 {
		return false
	}

	// The history has no space for some emitters of a very large cluster. Without a share, it's safer to page.
	steps := v.stepsWithin(e, trendWindow)
	twoAreRecent := v.now.Sub(previous) < trendWindow
	if len(steps) == 0 && twoAreRecent {
		return true
	}

	var dead, delivered, deliveredSinceFirst float32
	for _, step := range steps {
		if dead > 0 {
			deliveredSinceFirst += step.Delivered
		}
		dead += step.Dead
		delivered += step.Delivered
	}

	// The history misses a node's first seconds. For letters from that time, the ledger has the only share there is.
	if dead == 0 && twoAreRecent {
		dead, delivered = float32(e.Ledger.Dead), float32(e.Ledger.Delivered)
	}

	// The history still counts the letters that an operator has dealt with.
	dead = min(dead, float32(e.Ledger.Dead))
	if dead >= 2 && dead*criticalOneIn >= dead+delivered {
		return true
	}

	// The new letters are those in the window, but at least the two newest, which on a quiet emitter may be hours apart.
	return deliveredSinceFirst == 0 && v.lastDelivery(e).Before(previous.Add(-letterCommitTime))
}

// secondNewestLetter returns the time of the last dead letter but one, if there are two.
func secondNewestLetter(groups []*deadletter.Group) (time.Time, bool) {
	stamps := []int64{0, 0}
	for _, g := range groups {
		if g.Newest.State == fsm.StateDead {
			stamps = append(stamps, g.Previous, g.Newest.FailedAt())
		}
	}

	slices.Sort(stamps)
	stamp := stamps[len(stamps)-2]
	return time.Unix(0, stamp), stamp != 0
}

// lastDelivery returns the latest time at which the emitter may have delivered an event, or zero if it never has.
func (v *view) lastDelivery(e *emitter) time.Time {
	if e.Ledger.Delivered == 0 {
		return time.Time{}
	}
	if !e.LastSuccess.IsZero() {
		return e.LastSuccess
	}

	// The owner knows only its own run. Go back through the history, whose steps get longer, until it has a delivery or ends.
	noneSince := v.now.Add(-e.status.RunsFor)
	for span := range history.Spans {
		for _, step := range slices.Backward(v.deps.Rings.Steps(span, e.ref)) {
			began := time.Unix(step.At, 0)
			if !began.Before(noneSince) {
				continue
			}
			if step.Delivered > 0 {
				return noneSince
			}
			noneSince = began
		}
	}
	return noneSince
}
