package fsm

import "penstock/fsm/command"

// assign sets owners, each independently. If any is rejected, the status is StaleEpoch or NoSuchEmitter.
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

// handover sets an emitter's next owner. The epoch stays, so the current owner's outcomes still count. That
// owner finishes its attempts and then proposes the assignment itself. Naming the current owner cancels a
// pending handover. An item is malformed if there is no owner, or nothing to cancel.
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
