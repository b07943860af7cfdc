package fsm

import "penstock/internal/spec"

// On a channel that parks, an event whose filter or transform has failed stays in its batch, and is sent in its place once the
// spec is corrected. On any other channel, and below secondLevel, the owner leaves it out of the batch and makes it poison.
//
// Such an owner doesn't wait for the commit of the poison, so it may have sent the rest of the batch and then crashed. If its
// successor sent the batch with the event, the receiver would drop it as a duplicate, and the event would be lost (I6). So
// when parking begins, each emitter notes the failed verdicts that it has by then, and those stay poison. An owner with the
// old settings gets no batch with later verdicts (node/dispatch/owner/settings.go).

// Parking says which events of an emitter hold their key instead of becoming poison. The zero value says that none do.
type Parking struct {
	// Keyed and Keyless say whether it applies to events with an order key, and to those without one.
	Keyed, Keyless bool
	from           parkFrom
}

// parkFrom has the lowest sequence numbers whose failed verdicts may be taken back. Events without a key have their own, because
// a change from order key to total begins parking only for them.
type parkFrom struct{ keyed, keyless uint64 }

// Holds reports whether the event seq of batch b stays pending if it can't be sent. orderKey is 0 if it has no key.
func (p Parking) Holds(b Batch, seq, orderKey uint64) bool {
	parks, from := p.Keyed, p.from.keyed
	switch orderKey {
	case 0:
		parks, from = p.Keyless, p.from.keyless
	case SerialKey:
		from = max(from, p.from.keyless)
	}

	// A batch of one event was never sent without it.
	return parks && (seq >= from || b.First == b.Last)
}

// parkingOf returns what a channel parks at a feature level. An at-most-once channel parks nothing, because it would count the
// failure as the only attempt, and the event as lost.
func parkingOf(c *spec.Channel, level uint64) Parking {
	if level < secondLevel || c.OnKeyFailure != "park" || c.Semantics == spec.AtMostOnce {
		return Parking{}
	}
	return Parking{Keyed: c.Order != spec.OrderNone, Keyless: c.Order == spec.OrderTotal}
}

func (e *emitter) parking(level uint64) Parking {
	p := parkingOf(&e.ch.spec, level)
	p.from = e.routing.parkFrom
	return p
}

// beginParking must follow every change of a channel's spec or of the feature level. before is parkingOf before the change.
func (s *state) beginParking(c *channel, before Parking) {
	now := parkingOf(&c.spec, s.feature)
	if now == before {
		return
	}
	s.entry.news.setupOf(c)

	for _, e := range c.emitters {
		r := &e.routing
		if len(r.failed) == 0 {
			continue
		}

		next := r.failed[len(r.failed)-1] + 1
		if now.Keyed && !before.Keyed {
			r.parkFrom.keyed = next
		}
		if now.Keyless && !before.Keyless {
			r.parkFrom.keyless = next
		}
		s.markDirty(e.rowRouting())
	}
}
