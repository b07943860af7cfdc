package historycopy

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"penstock/cluster"
)

// maxStall is how long a node waits for a copy that makes no progress. It covers several attempts at maxRetryPause.
const maxStall = time.Minute

// readiness is the state of Copier.Awaited.
type readiness struct {
	mu   sync.Mutex
	over bool // the node has stopped waiting, for the life of this process

	base  uint64    // of the log, at the last call
	since time.Time // when a call first saw that base
}

// Awaited returns an error while a node that has just started should not count as a replica yet, because it is copying history that
// only one live member has. An orchestrator would otherwise go on to replace the disk of that member.
//
// It never waits for a copy that is impossible or has stalled. Once it has returned nil it always does, so that a node that
// serves is not taken out of service when another one stops. Call it only while the node is otherwise ready. It is safe for concurrent use.
func (c *Copier) Awaited() error {
	r := &c.readiness
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.over {
		return nil
	}

	base, _ := c.deps.Log.Base()
	if r.since.IsZero() || base != r.base {
		r.base, r.since = base, time.Now()
	}

	reason := c.reasonToWait(base)
	if reason != nil && time.Since(r.since) < maxStall {
		return reason
	}

	r.over = true
	if reason != nil {
		c.deps.Logger.Warn("no longer waiting for the history, because its copy makes no progress; check penstock cluster status before you erase a disk")
	}
	return nil
}

func (c *Copier) reasonToWait(base uint64) error {
	if !c.lacksHistory() {
		return nil
	}

	// A lack of donors is left to the checks below, because a node trusts nobody right after its start.
	if obstacle := c.findObstacle(base, c.donors(base)); obstacle != "" && obstacle != cluster.ObstacleNoPeer {
		return nil
	}
	if !c.deps.Cluster.KeepsUp() {
		return errCatchingUp
	}

	for _, m := range c.deps.Cluster.Members() {
		firstSole := max(m.BaseIndex+1, c.firstAllowed())
		if m.ID != c.deps.NodeID && m.Reachable && firstSole <= min(m.SoleUpTo, base) {
			return fmt.Errorf("copying history that only %s has", m.ID)
		}
	}
	return nil
}

// errCatchingUp also covers the moment after a start in which the node has no reports of the other members.
var errCatchingUp = errors.New("catching up, before it can tell which members have the history")
