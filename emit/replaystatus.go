package emit

import (
	"errors"
	"fmt"
)

// ReplayState is the result for one id of a manual replay.
type ReplayState string

// The replay states. Each requested id gets exactly one.
const (
	ReplayDelivered ReplayState = "delivered"

	// ReplayFailed means that an attempt was made, and failed. The dead letter remains.
	ReplayFailed ReplayState = "failed"

	// ReplayNotSent means that it is certain that no attempt was made. The dead letter remains. In doubt, use ReplayUnknown.
	ReplayNotSent ReplayState = "not_sent"

	ReplayNotFound   ReplayState = "not_found"
	ReplayResolved   ReplayState = "resolved"
	ReplayInProgress ReplayState = "in_progress"
	ReplayForbidden  ReplayState = "forbidden"

	// ReplayUnknown means that there was no result in time. Look up the id before retrying the replay.
	ReplayUnknown ReplayState = "unknown"

	// ReplayWould means that a dry run found that a replay would attempt this id.
	ReplayWould ReplayState = "would_replay"

	// ReplayFiltered means that the emitter does not select this poison event, so it was closed without an attempt.
	ReplayFiltered ReplayState = "filtered"
	// ReplayWouldFilter is ReplayFiltered in a dry run.
	ReplayWouldFilter ReplayState = "would_filter"
)

// ReplayStatus is the response for one id. It contains no payload.
type ReplayStatus struct {
	ID     string
	State  ReplayState
	Detail string

	// Deferred is set with ReplayDelivered if the event waits in a queue or for its time.
	Deferred *Deferral `json:",omitempty"`
}

// ReplayCounts is the number of ids in each state.
type ReplayCounts map[ReplayState]int

// CountReplay counts the statuses. It fails unless each id has one, in order, with a known state.
func CountReplay(ids []string, all []ReplayStatus) (ReplayCounts, error) {
	if len(ids) != len(all) {
		return nil, fmt.Errorf("%d ids, %d statuses", len(ids), len(all))
	}

	counts := ReplayCounts{}
	for i, s := range all {
		switch s.State {
		case ReplayDelivered, ReplayFailed, ReplayNotSent, ReplayNotFound, ReplayResolved, ReplayInProgress, ReplayForbidden, ReplayUnknown,
			ReplayWould, ReplayFiltered, ReplayWouldFilter:
		default:
			return nil, fmt.Errorf("unknown state %q for %s", s.State, s.ID)
		}
		if s.ID != ids[i] {
			return nil, errors.New("a status does not match its id")
		}
		counts[s.State]++
	}
	return counts, nil
}
