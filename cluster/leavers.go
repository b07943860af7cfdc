package cluster

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// A removed node can't call the others any more, so it must hand over its dead-letter records first. It does that only for
// emitters that have moved, so the leader takes them away while somebody keeps asking for the removal.

// leaveFor is how long a member gets no emitters after the last request to remove it.
const leaveFor = time.Minute

// leavers are the members whose removal waits for their records. The zero value is ready, and safe for concurrent use.
type leavers struct {
	mu    sync.Mutex
	until map[string]time.Time
}

func (l *leavers) add(id string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.until == nil {
		l.until = map[string]time.Time{}
	}
	maps.DeleteFunc(l.until, func(_ string, until time.Time) bool { return !now.Before(until) })
	l.until[id] = now.Add(leaveFor)
}

func (l *leavers) has(id string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return now.Before(l.until[id])
}

// checkRecords returns ErrNotYet if a live member has to stay until it has handed over its records.
func (t *leaderTerm) checkRecords(servers []raft.Server, m memberChange) error {
	s := seatOf(servers, m.ID)
	if m.Force || len(s) == 0 {
		return nil
	}

	r, reported := t.reportOfSeat(s)
	if !reported || time.Since(r.heard) > reportFresh || !t.cfg.HoldsRecords(r.Extra) {
		return nil
	}

	t.leavers.add(m.ID, time.Now())
	return fmt.Errorf("%w: %s is handing over its emitters and the records of their failed events; use force (--force) to give up the destinations' responses",
		ErrNotYet, m.ID)
}
