package fsm

import (
	"slices"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Each emitter and source has at most one owner, and an epoch that increases with every assignment. The epoch is a fencing
// token. A node can lose an emitter without knowing it, and a command that it proposed earlier can reach the log at any later
// time, so no check on the proposing node is enough. Instead, the owner puts its name and epoch into its outcomes and claims,
// and the state machine rejects them with StaleEpoch unless both are current (applyOutcomes in outcomes.go, claimLetters in
// replay.go). The check happens in log order, so all nodes agree on whether a command came before or after a move. The copies
// that an owner adds to a queue, as in a redrive, are ordinary requests, which rely on deduplication instead.
//
// The name alone would not do, because an emitter can move away and back, and a command from the first period would then
// count in the second. Assignments are fenced too: each names the epoch that it replaces (IfEpoch), so of two competing
// assignments only the first takes effect, and proposing one again is harmless.
//
// The fence protects only the replicated state, and cannot stop a request to a destination. That is the job of the owner
// lease (cluster/lease.go) and of the handover (node/dispatch/owner/handover.go). assign checks neither of them, so it is
// up to the proposer to wait until the former owner has stopped. A delivery whose outcome is rejected stays pending, and the
// new owner sends it again with the same ids.

// placement is the state that emitters and sources have in common.
type placement struct {
	owner     string
	nextOwner string // the target of a pending handover, or ""
	epoch     uint64
	paused    bool // by an operator; see also state.stopped
}

// owned is an emitter or a source.
type owned interface {
	ownership(*state) Ownership
	// edit marks the rows that hold the placement, and returns it.
	edit(*state) *placement
}

// owned returns the emitter or source that ref names, or nil if there is none.
func (s *state) owned(ref delivery.EmitterRef) owned {
	if e := s.emitter(ref); e != nil {
		return e
	}
	if x := s.sources.at(ref.EmitterIndex); x != nil && x.ref() == ref {
		return x
	}
	return nil
}

func (p *placement) of(s *state, ref delivery.EmitterRef, kind, channel, name string) Ownership {
	return Ownership{
		Ref:       ref,
		Kind:      kind,
		Channel:   channel,
		Name:      name,
		Owner:     p.owner,
		NextOwner: p.nextOwner,
		Epoch:     p.epoch,
		Paused:    s.stopped(p),
		OwnPause:  p.paused,
	}
}

func (e *emitter) ownership(s *state) Ownership {
	return e.placement.of(s, e.ref(), KindEmitter, e.ch.spec.Name, e.name)
}

func (x *source) ownership(s *state) Ownership {
	return x.placement.of(s, x.ref(), KindSource, x.channel, x.spec.Name)
}

func (e *emitter) edit(s *state) *placement {
	s.markDirty(e.rowEmitter)
	s.markDirty(rowKey(tableNextOwners, e.ch.index, e.index))
	s.entry.news.setupOf(e.ch)
	return &e.placement
}

func (x *source) edit(s *state) *placement {
	s.markDirty(rowKey(tableSources, x.index))
	return &x.placement
}

// assign sets owners and starts a new epoch for each, even if the owner stays the same. The items succeed or fail
// independently. If any is rejected, the status is StaleEpoch or NoSuchEmitter.
func (s *state) assign(a command.Assign) command.PlainResult {
	return s.eachOwned(a.Items, func(o owned, item *command.Assignment) command.Status {
		// The former owner can no longer commit or release its replays, so their claims would block the dead letters forever.
		if e, ok := o.(*emitter); ok {
			s.endClaims(e, "the emitter got another owner")
		}

		p := o.edit(s)
		p.owner = item.Node
		p.nextOwner = ""
		p.epoch++

		// This advances OwnersIndex, which a node must have applied before it gets a lapsed lease back.
		s.moved = true
		return command.OK
	})
}

// handover sets the next owner. The epoch stays, so the current owner's outcomes still count. That
// owner finishes its attempts and then proposes the assignment itself. Naming the current owner cancels a
// pending handover. An item is malformed if there is no owner, or nothing to cancel.
func (s *state) handover(h command.Handover) command.PlainResult {
	return s.eachOwned(h.Items, func(o owned, item *command.Assignment) command.Status {
		p := o.edit(s)
		stays := item.Node == p.owner
		if p.owner == "" || item.Node == "" || (stays && p.nextOwner == "") {
			return command.Malformed
		}

		if stays {
			p.nextOwner = ""
			return command.OK
		}
		p.nextOwner = item.Node
		return command.OK
	})
}

// eachOwned calls do for each item that exists and has the expected epoch. It returns the status of the last rejected item,
// or OK.
func (s *state) eachOwned(items []command.Assignment, do func(owned, *command.Assignment) command.Status) command.PlainResult {
	res := command.PlainResult{Status: command.OK}
	for i := range items {
		item := &items[i]
		var status command.Status
		switch o := s.owned(item.EmitterRef); {
		case o == nil:
			status = command.NoSuchEmitter
		case o.ownership(s).Epoch != item.IfEpoch:
			status = command.StaleEpoch
		default:
			status = do(o, item)
		}
		if status != command.OK {
			res.Status = status
		}
	}
	return res
}

func (s *state) pause(p command.EmitterPause) command.PlainResult {
	o := s.owned(p.EmitterRef)
	if o == nil {
		return command.PlainResult{Status: command.NoSuchEmitter}
	}

	o.edit(s).paused = p.Paused
	if e, ok := o.(*emitter); ok {
		s.timePause(e)
	}
	if x, ok := o.(*source); ok && x.paused && !x.active { // a paused source gets no cleanup
		s.dropSource(x)
	}
	return command.PlainResult{Status: command.OK}
}

// timePause notes the start of a pause or a hold. Once both have ended, it credits the time to the running retry budgets.
func (s *state) timePause(e *emitter) {
	switch stopped := s.stopped(&e.placement); {
	case stopped && e.pausedAt == 0:
		e.pausedAt = s.stamp
	case !stopped && e.pausedAt != 0:
		for _, t := range e.retries {
			// Level 1 counts a queue's excused receives here too.
			var excused uint32
			if s.feature >= secondLevel {
				excused = t.Excused
			}

			// This budget has ended, and a credit would give the batch another attempt after every pause.
			if e.exhausted(t, excused) {
				continue
			}
			t.Paused += max(0, s.stamp-max(e.pausedAt, t.FirstFailed))
			s.markDirty(t.row)
		}
		e.pausedAt = 0
	}
}

// appendNextOwner encodes the target of an emitter's pending handover.
//
//	key    channel, emitter
//	value  node s
func appendNextOwner(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	return wire.AppendString(dst, e.nextOwner), e.nextOwner != ""
}

func readNextOwner(_ *state, e *emitter, _ rowID, r *wire.Reader) { e.nextOwner = r.String(1024) }

// The values of Ownership.Kind.
const (
	KindEmitter = "emitter"
	KindSource  = "source"
)

// Ownership says which node runs an emitter or a source.
type Ownership struct {
	// Ref names it in commands. For a source, ChannelIndex is 0 and EmitterIndex is its creation index.
	Ref                 delivery.EmitterRef
	Kind, Channel, Name string
	Owner               string
	NextOwner           string // the target of a pending handover, or ""
	Epoch               uint64
	Paused              bool // by an operator, or because the cluster is held
	OwnPause            bool // by an operator
}

// Ownerships lists the emitters in the order of Emitters, and then the sources.
func (m *Machine) Ownerships() (all []Ownership) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	all = slices.Grow(all, len(m.mu.byName))
	for _, c := range m.mu.byName {
		for _, e := range c.emitters {
			all = append(all, e.ownership(m.mu.state))
		}
	}
	for _, x := range m.mu.sources {
		all = append(all, x.ownership(m.mu.state))
	}
	return all
}

// OwnershipsIn lists the emitters of one channel, or all sources for the index 0.
func (m *Machine) OwnershipsIn(channelIndex uint64) (all []Ownership) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if channelIndex == 0 {
		for _, x := range m.mu.sources {
			all = append(all, x.ownership(m.mu.state))
		}
	}
	if c := m.mu.channels[channelIndex]; c != nil {
		for _, e := range c.emitters {
			all = append(all, e.ownership(m.mu.state))
		}
	}
	return all
}

// Delivered returns how many events each emitter has delivered. It leaves out those with none.
func (m *Machine) Delivered() map[delivery.EmitterRef]uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	counts := map[delivery.EmitterRef]uint64{}
	for _, c := range m.mu.order {
		for _, e := range c.emitters {
			if e.delivered > 0 {
				counts[e.ref()] = e.delivered
			}
		}
	}
	return counts
}

// Ownership looks up an emitter or a source.
func (m *Machine) Ownership(ref delivery.EmitterRef) (Ownership, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	o := m.mu.owned(ref)
	if o == nil {
		return Ownership{}, false
	}
	return o.ownership(m.mu.state), true
}

// OwnersIndex returns an index that covers every ownership change, purge and hold applied here. It is the index of the last
// of those, or the index at which the state was loaded.
func (m *Machine) OwnersIndex() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.owners
}
