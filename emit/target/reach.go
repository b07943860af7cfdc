package target

import (
	"time"

	"penstock/emit/sink"
	"penstock/internal/delivery"
)

// Reach says whether attempts from this node get through to the destination, and thus whether another node might do better.
type Reach uint8

// The values of Reach.
const (
	// ReachUnknown means that the attempts so far, if there were any, allow none of the conclusions below.
	ReachUnknown Reach = iota
	// Reached means that the destination has accepted events in the latest attempt.
	Reached
	// NeverReached means that no attempt has got through yet, although it is too early to rule out a deployment.
	NeverReached
	// Unreachable means that no attempt has got through for longer than a deployment or an overload would explain.
	Unreachable
)

const (
	// unreachableAfter outlasts a deployment of 20 s, but ends before a lone event's sixth attempt with the default backoff.
	unreachableAfter = 24 * time.Second
	// stalledAfter replaces it while the destination accepts connections without responding. Such a destination is probably
	// overloaded, and needs time to work off the requests that have timed out.
	stalledAfter = 3 * time.Minute
)

// reachability derives a Reach from the attempts. The Target's mutex guards it.
type reachability struct {
	reach Reach

	// These describe the latest attempt that got through.
	respondedAt  time.Time
	responseTime time.Duration

	// These describe the attempts since then: when they began to fail, and the start of the latest one that stalled.
	failingSince, stalledAt time.Time
}

// observe notes the result of an attempt with the given number of events.
func (r *reachability) observe(began, ended time.Time, res *sink.Result, events int) {
	accepted := res.OK || (res.Failures != nil && len(res.Failures) < events)
	if accepted || !MayDependOnNode(res) {
		*r = reachability{respondedAt: ended, responseTime: ended.Sub(began)}
		if accepted {
			r.reach = Reached
		}
		return
	}

	// The path is open if another attempt has got through since this one began.
	if r.respondedAt.After(began) {
		return
	}

	// A slow destination may have been healthy until its response was due.
	if r.failingSince.IsZero() {
		r.failingSince = began.Add(min(r.responseTime, ended.Sub(began)))
	}
	if res.Stalled {
		r.stalledAt = later(r.stalledAt, began)
	}

	// Measure up to the attempt's start, because the destination may have returned while it waited for its timeout.
	failedFor := began.Sub(r.failingSince)
	failedWithoutStallFor := began.Sub(later(r.failingSince, r.stalledAt))
	switch {
	case failedWithoutStallFor >= unreachableAfter, failedFor >= stalledAfter:
		r.reach = Unreachable
	case r.respondedAt.IsZero() && r.stalledAt.IsZero():
		r.reach = NeverReached
	default:
		r.reach = ReachUnknown
	}
}

// MayDependOnNode reports whether an attempt has failed in a way that it might not have on another node: it got no response,
// or its credentials were missing or rejected. Plugins report no status, so all their transient failures count.
func MayDependOnNode(res *sink.Result) bool {
	noResponse := res.Class == delivery.ClassTransient && res.Status == 0
	return !res.OK && (noResponse || res.Class == delivery.ClassAuth)
}
