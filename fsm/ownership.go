package fsm

import "penstock/internal/delivery"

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
	Paused              bool
}

// Ownerships lists the emitters in the order of Emitters, and then the sources.
func (m *Machine) Ownerships() (all []Ownership) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, c := range m.mu.byName() {
		for _, e := range c.emitters {
			all = append(all, e.ownership())
		}
	}
	for _, x := range m.mu.sources {
		all = append(all, x.ownership())
	}
	return all
}

// Ownership looks up an emitter or a source.
func (m *Machine) Ownership(ref delivery.EmitterRef) (Ownership, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	o := m.mu.owned(ref)
	if o == nil {
		return Ownership{}, false
	}
	return o.ownership(), true
}

// placement is the state that emitters and sources have in common.
type placement struct {
	owner     string
	nextOwner string // the target of a pending handover, or ""
	epoch     uint64
	paused    bool
}

// owned is an emitter or a source.
type owned interface {
	ownership() Ownership
	// edit marks the rows that hold the placement, and returns it.
	edit(*tracker) *placement
}

// owned returns nil if ref names nothing.
func (s *state) owned(ref delivery.EmitterRef) owned {
	if e := s.emitter(ref); e != nil {
		return e
	}
	if x := s.sources.at(ref.EmitterIndex); x != nil && x.ref() == ref {
		return x
	}
	return nil
}

func (p *placement) of(ref delivery.EmitterRef, kind, channel, name string) Ownership {
	return Ownership{Ref: ref, Kind: kind, Channel: channel, Name: name, Owner: p.owner, NextOwner: p.nextOwner, Epoch: p.epoch, Paused: p.paused}
}

func (e *emitter) ownership() Ownership {
	return e.placement.of(e.ref(), KindEmitter, e.ch.spec.Name, e.name)
}

func (x *source) ownership() Ownership {
	return x.placement.of(x.ref(), KindSource, x.channel, x.spec.Name)
}

func (e *emitter) edit(t *tracker) *placement {
	t.mark(e.rowEmitter)
	t.mark(rowKey(tableNextOwners, e.ch.index, e.index))
	return &e.placement
}

func (x *source) edit(t *tracker) *placement {
	t.mark(rowKey(tableSources, x.index))
	return &x.placement
}
