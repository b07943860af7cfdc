package fsm

import (
	"fmt"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Restore is the progress of copying a deleted channel's pending deliveries from a backup
// (docs/internals/design/backup.md#restoring-one-channel). It stays after the last copy, so that a later run adds nothing. It
// is zero for a channel that was never restored.
type Restore struct {
	// ID names the moment of the backup. It is zero while the name is only reserved.
	ID            [16]byte
	Copied, Total uint64
	// Holds is set while the channel rejects all events but the copies.
	Holds bool
	// Placeholder is set while the channel only stands in for one whose spec is not known yet.
	Placeholder bool
	// Progressed is the stamp of the latest step.
	Progressed int64
}

// Begun reports whether a moment of the backup was chosen.
func (r Restore) Begun() bool { return r.ID != [16]byte{} }

// ReservesExisting reports whether the backup is being read for a channel that exists already, and accepts events as usual.
func (r Restore) ReservesExisting() bool { return r != Restore{} && !r.Begun() && !r.Placeholder }

// Unfinished reports whether the restore has yet to begin, or lacks copies.
func (r Restore) Unfinished() bool { return r.Holds || r.ReservesExisting() || r.Copied < r.Total }

func (s *state) beginRestore(b command.RestoreBegin) command.ChannelResult {
	want, err := s.parseSpec(b.Spec)
	if err != nil {
		return command.ChannelResult{Status: command.Malformed, Message: fmt.Sprintf("spec: %v", err)}
	}

	c := s.names[want.Name]
	if b.Release {
		return s.releaseReservation(c)
	}
	if conflict := c.restoreConflict(b); conflict != "" {
		return command.ChannelResult{Status: command.VersionMismatch, Message: conflict}
	}
	if b.ID == [16]byte{} {
		return s.reserveName(want.Name, b.Spec)
	}
	return s.beginCopying(want.Name, b)
}

// reserveName creates a placeholder. An existing channel may never have been deleted, so it goes on accepting events, and
// is only marked so that cancellations wait for the copies.
func (s *state) reserveName(name string, placeholder []byte) command.ChannelResult {
	c := s.names[name]
	if c != nil && c.restore.Begun() {
		return command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version}
	}
	if c != nil && !c.restore.Placeholder {
		return s.setRestore(c, Restore{})
	}

	if res := s.putChannel(command.ChannelPut{Spec: placeholder}); res.Status != command.OK {
		return res
	}
	return s.setRestore(s.names[name], Restore{Holds: true, Placeholder: true})
}

// releaseReservation undoes what reserveName has done to an existing channel. c may be nil.
func (s *state) releaseReservation(c *channel) command.ChannelResult {
	if c == nil || !c.restore.ReservesExisting() {
		return command.ChannelResult{Status: command.OK}
	}

	c.restore = Restore{}
	s.markDirty(c.rowTally)
	s.entry.news.setupOf(c)
	return command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version, Changed: true}
}

// beginCopying gives the channel its spec unless it has one, and prepares it for the copies.
func (s *state) beginCopying(name string, b command.RestoreBegin) command.ChannelResult {
	c := s.names[name]
	if c == nil || c.restore.Placeholder {
		if res := s.putChannel(command.ChannelPut{Spec: b.Spec}); res.Status != command.OK {
			return res
		}
		c = s.names[name]
		s.pauseRestored(c, b.Paused)
	}

	// A repeated command keeps the progress. It can only change whether producers have to wait.
	next := Restore{ID: b.ID, Copied: c.restore.Copied, Total: b.Total}
	keepsOrder := c.spec.Order != spec.OrderNone && !b.AllowReorder
	next.Holds = keepsOrder && next.Copied < next.Total
	return s.setRestore(c, next)
}

// setRestore records a step. It adds the stamp, so the result is never the zero Restore.
func (s *state) setRestore(c *channel, next Restore) command.ChannelResult {
	next.Progressed = s.stamp
	c.restore = next
	s.markDirty(c.rowTally)
	s.entry.news.setupOf(c)
	return command.ChannelResult{Status: command.OK, Index: c.index, Version: c.version, Changed: true}
}

// putUnlessReserved creates or updates a channel, unless it is the placeholder of a restore. Replacing a placeholder would
// let new events overtake the restored ones, and would start the sources.
func (s *state) putUnlessReserved(p command.ChannelPut) command.ChannelResult {
	want, err := s.parseSpec(p.Spec)
	if c := s.names[want.Name]; err == nil && c != nil && c.restore.Placeholder {
		return command.ChannelResult{
			Status:  command.Restoring,
			Index:   c.index,
			Version: c.version,
			Message: "the channel is being restored from a backup; let `penstock channel restore` finish, or delete the channel to give the restore up",
		}
	}
	return s.putChannel(p)
}

// restoreConflict returns the reason why the command cannot apply to c, which may be nil, or "".
func (c *channel) restoreConflict(b command.RestoreBegin) string {
	if c == nil {
		return ""
	}
	have := c.restore

	sameMoment := b.ID == have.ID && b.Total == have.Total
	if have.Begun() && b.ID != [16]byte{} && !sameMoment {
		return "the channel has been restored from another moment, so this one could send deliveries twice; " +
			"use the same moment, or delete the channel first"
	}

	finished := have.Begun() && have.Copied == have.Total
	hasNewEvents := c.seq > have.Copied
	if c.spec.Order != spec.OrderNone && hasNewEvents && !finished && !b.AllowReorder {
		return fmt.Sprintf("the channel is ordered and has accepted %d events, which would come before the restored ones; "+
			"pass --allow-reorder to accept that", c.seq-have.Copied)
	}
	return ""
}

// pauseRestored pauses the named emitters and all sources of a channel. A source has lost its checkpoint, so an operator
// must decide where it continues.
func (s *state) pauseRestored(c *channel, emitters []string) {
	for _, name := range emitters {
		if e := c.emitterNamed(name); e != nil {
			s.pause(command.EmitterPause{EmitterRef: e.ref(), Paused: true})
		}
	}
	for _, want := range c.spec.Sources {
		x := s.sources.named(c.spec.Name, want.Name)
		s.pause(command.EmitterPause{EmitterRef: x.ref(), Paused: true})
	}
}

// applyRestoreRequest adds copies and counts them in one step, so no interruption can separate the two.
func (s *state) applyRestoreRequest(req command.RestoreRequest) (command.RequestResult, error) {
	var target *channel
	res, err := s.applyEvents(req.Body, func(c *channel, events *event.Request) command.Status {
		have := c.restore
		isNext := have.Begun() && have.ID == req.ID && have.Copied == req.Offset
		if !isNext || uint64(events.Len()) > have.Total-have.Copied {
			return command.VersionMismatch
		}
		target = c
		return command.OK
	})
	if err != nil || res.Status != command.OK {
		return res, err
	}

	target.restore.Copied += uint64(res.Count)
	target.restore.Progressed = s.stamp
	if target.restore.Copied == target.restore.Total {
		target.restore.Holds = false
	}
	s.markDirty(target.rowTally)
	return res, nil
}

// append encodes the end of a channel's tally, which is empty unless the channel is restored.
//
//	id [16], copied n, total n, holds b, placeholder b, progressed z
func (r Restore) append(dst []byte) []byte {
	if r == (Restore{}) {
		return dst
	}

	dst = append(dst, r.ID[:]...)
	dst = wire.AppendUint(dst, r.Copied)
	dst = wire.AppendUint(dst, r.Total)
	dst = wire.AppendBool(dst, r.Holds)
	dst = wire.AppendBool(dst, r.Placeholder)
	return wire.AppendInt(dst, r.Progressed)
}

func readRestore(in *wire.Reader) (r Restore) {
	if in.Len() == 0 {
		return r
	}

	copy(r.ID[:], in.Raw(len(r.ID)))
	r.Copied = in.Uint()
	r.Total = in.Uint()
	r.Holds = in.Bool()
	r.Placeholder = in.Bool()
	r.Progressed = in.Int()
	return r
}

// SelectionOf returns the selection that decides an event which still waits for its verdict.
func (m *Machine) SelectionOf(ref delivery.EmitterRef, seq uint64) spec.Selection {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return spec.Selection{}
	}
	for _, old := range e.routing.old {
		if seq <= old.last {
			return old.Selection
		}
	}
	return e.spec.Selection()
}

// WouldDelete reports whether the command would delete its channel now.
func (m *Machine) WouldDelete(d command.ChannelDelete) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	_, rejected := m.mu.rejectDelete(m.mu.names[d.Name], d)
	return !rejected
}
