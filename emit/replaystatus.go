package emit

import (
	"errors"
	"fmt"
	"sync"

	"penstock/internal/delivery"
)

// ReplayState is the result for one id of a manual replay.
type ReplayState string

// The replay states. Each requested id gets exactly one.
const (
	ReplayDelivered ReplayState = "delivered"
	// ReplayNotDelivered: the attempt failed or was definitely not made. The dead letter remains.
	ReplayNotDelivered ReplayState = "failed"
	ReplayNotFound     ReplayState = "not_found"
	ReplayResolved     ReplayState = "resolved"
	ReplayInProgress   ReplayState = "in_progress"
	ReplayForbidden    ReplayState = "forbidden"
	// ReplayUnknown: there was no result in time. Look up the id before retrying the replay.
	ReplayUnknown ReplayState = "unknown"
	// ReplayWould: a dry run found that a replay would attempt this id.
	ReplayWould ReplayState = "would_replay"
	// ReplayFiltered: the emitter does not select its poison, so it was closed without an attempt.
	ReplayFiltered ReplayState = "filtered"
	// ReplayWouldFilter is ReplayFiltered in a dry run.
	ReplayWouldFilter ReplayState = "would_filter"
)

// ReplayStatus is the response for one id. It contains no payload.
type ReplayStatus struct {
	ID     string
	State  ReplayState
	Detail string
}

// replies collects the statuses for one request. The first status for an id wins, and put never blocks.
type replies struct {
	mu      sync.Mutex
	of      map[string]ReplayStatus
	waiting int
	all     chan struct{} // closed when each id has its status
}

func newReplies(ids []string) *replies {
	a := &replies{of: map[string]ReplayStatus{}, all: make(chan struct{})}
	for _, id := range ids {
		a.of[id] = ReplayStatus{}
	}
	a.waiting = len(a.of)
	return a
}

// put records a status. It ignores siblings that were not requested.
func (a *replies) put(s ReplayStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if have, asked := a.of[s.ID]; !asked || have.ID != "" {
		return
	}
	a.of[s.ID] = s
	a.waiting--
	if a.waiting == 0 {
		close(a.all)
	}
}

func (a *replies) inOrder(ids []string) []ReplayStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make([]ReplayStatus, len(ids))
	for i, id := range ids {
		out[i] = a.of[id]
		if out[i].ID == "" {
			out[i] = ReplayStatus{ID: id, State: ReplayUnknown, Detail: "timed out; look up the id for the result"}
		}
	}
	return out
}

func stateOf(s delivery.LetterState) ReplayState {
	switch s {
	case delivery.LetterResolved:
		return ReplayResolved
	case delivery.LetterInProgress:
		return ReplayInProgress
	case delivery.LetterForbidden, delivery.LetterExhausted:
		return ReplayForbidden
	}
	return ReplayNotFound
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
		case ReplayDelivered, ReplayNotDelivered, ReplayNotFound, ReplayResolved, ReplayInProgress, ReplayForbidden, ReplayUnknown, ReplayWould,
			ReplayFiltered, ReplayWouldFilter:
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
