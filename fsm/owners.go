package fsm

import "penstock/fsm/command"

// assign gives emitters to nodes. Each item counts alone; the answer is StaleEpoch or NoSuchEmitter if any was refused.
func (s *state) assign(a command.Assign) command.PlainResult {
	return s.eachOwned(a.Items, func(e *emitter, item *command.Assignment) command.Status {
		s.endClaims(e, "the emitter got another owner")
		e.owner = item.Node
		e.epoch++
		s.moved = true
		s.mark(e.rowEmitter)
		s.setNextOwner(e, "")
		return command.OK
	})
}

// handover names who is to have an emitter next. Its owner, which alone knows what it has in flight, ends that and then assigns
// the emitter itself; until then the epoch is its own, and its outcomes count. When that is its owner, it is to stay after all: the
// heir goes, the epoch stays, and what the owner has in flight still counts. An emitter without an owner, or without an heir that
// could go, is not handed over.
func (s *state) handover(h command.Handover) command.PlainResult {
	return s.eachOwned(h.Items, func(e *emitter, item *command.Assignment) command.Status {
		stays := item.Node == e.owner
		if e.owner == "" || item.Node == "" || stays && e.nextOwner == "" {
			return command.Malformed
		}
		if stays {
			s.setNextOwner(e, "")
			return command.OK
		}
		s.setNextOwner(e, item.Node)
		return command.OK
	})
}

func (s *state) eachOwned(items []command.Assignment, do func(*emitter, *command.Assignment) command.Status) command.PlainResult {
	res := command.PlainResult{Status: command.OK}
	for i := range items {
		item, status := &items[i], command.OK
		switch e := s.emitter(item.EmitterRef); {
		case e == nil:
			status = command.NoSuchEmitter
		case e.epoch != item.IfEpoch:
			status = command.StaleEpoch
		default:
			status = do(e, item)
		}
		if status != command.OK {
			res.Status = status
		}
	}
	return res
}

func (s *state) setNextOwner(e *emitter, node string) {
	if e.nextOwner != node {
		e.nextOwner = node
		s.mark(rowKey(tableNextOwners, e.ch.index, e.index))
	}
}

func (s *state) pause(p command.EmitterPause) command.PlainResult {
	e := s.emitter(p.EmitterRef)
	if e == nil {
		return command.PlainResult{Status: command.NoSuchEmitter}
	}
	if e.paused != p.Paused {
		e.paused = p.Paused
		s.mark(e.rowEmitter)
	}
	return command.PlainResult{Status: command.OK}
}
