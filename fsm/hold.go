package fsm

import (
	"slices"

	"penstock/fsm/command"
)

// A restored or recovered cluster has old specs, and deliveries that an operator or a producer has since purged or cancelled.
// It is therefore held until the operator has caught up with those changes (docs/internals/design/backup.md#the-hold).
//
// While it is held, applyRequest rejects all new events, and every emitter and source counts as paused. Readers see that in the
// same field as an operator's pause, so whatever a pause stops or allows, a hold does too. The operator's own pauses are stored
// apart, and outlast the hold.

// HoldLevel is the feature level that command.Hold needs.
const HoldLevel = secondLevel

// HeldText tells a user why something has to wait, and what ends that.
const HeldText = "the cluster is held after a restore or a recovery, until an admin runs `penstock cluster resume`"

func (s *state) held() bool { return s.heldSince != 0 }

// stopped reports whether an emitter or a source is paused, by an operator or by the hold.
func (s *state) stopped(p *placement) bool { return p.paused || s.held() }

func (s *state) hold(h command.Hold) command.PlainResult {
	if h.Held == s.held() {
		return command.PlainResult{Status: command.OK}
	}

	if h.Held {
		s.heldSince = max(s.entry.previousStamp, 1)
		s.skipCleanups()
		s.moved = true // A node that joins must apply the hold before it gets a lease.
	} else {
		s.extendDedup(max(0, s.stamp-s.heldSince))
		s.heldSince = 0
	}
	s.markDirty(rowHold)

	for _, c := range s.order {
		for _, e := range c.emitters {
			e.edit(s)
			s.timePause(e)
		}
	}
	return command.PlainResult{Status: command.OK}
}

// skipCleanups forgets the removed sources, because the old cluster may be using their resources upstream again.
func (s *state) skipCleanups() {
	for _, x := range slices.Clone(s.sources) {
		if !x.active {
			s.dropSource(x)
		}
	}
}

// extendDedup keeps the time of a hold from counting towards the dedup windows, because no producer could retry during it.
func (s *state) extendDedup(by int64) {
	for _, c := range s.order {
		for i := range c.dedup.generations {
			g := &c.dedup.generations[i]
			g.from = min(g.from+by, s.stamp)
			g.to = min(g.to+by, s.stamp)
			s.markDirty(c.rowGenerations)
		}
	}
}

// Held reports whether the cluster is held.
func (m *Machine) Held() bool { return m.HeldSince() != 0 }

// HeldSince returns the stamp of the last entry before the hold, at which the backup or the disk ends. It is 0 if there is no hold.
func (m *Machine) HeldSince() int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.heldSince
}

// WhyPaused explains to a user what keeps a paused emitter from sending.
func (e *EmitterInfo) WhyPaused() string {
	switch {
	case !e.Held:
		return "the emitter is paused"
	case e.OwnPause:
		return "the emitter is paused, and " + HeldText
	}
	return HeldText
}

// NotSent returns the status detail for a replay or a delayed event that the emitter's pause keeps from being sent now.
func (e *EmitterInfo) NotSent() string {
	if e.Held {
		return "not sent: " + e.WhyPaused()
	}
	return "not sent: the emitter " + e.Emitter + " is paused; resume it first"
}
