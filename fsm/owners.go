package fsm

import "penstock/fsm/command"

// assign sets owners, each independently. If any is rejected, the status is StaleEpoch or NoSuchEmitter.
func (s *state) assign(a command.Assign) command.PlainResult {
	return s.eachOwned(a.Items, func(o owned, item *command.Assignment) command.Status {
		if e, ok := o.(*emitter); ok {
			s.endClaims(e, "the emitter got another owner")
		}
		p := o.edit(&s.tracker)
		p.owner, p.nextOwner = item.Node, ""
		p.epoch++
		s.moved = true
		return command.OK
	})
}

// handover sets the next owner. The epoch stays, so the current owner's outcomes still count. That
// owner finishes its attempts and then proposes the assignment itself. Naming the current owner cancels a
// pending handover. An item is malformed if there is no owner, or nothing to cancel.
func (s *state) handover(h command.Handover) command.PlainResult {
	return s.eachOwned(h.Items, func(o owned, item *command.Assignment) command.Status {
		p := o.edit(&s.tracker)
		stays := item.Node == p.owner
		if p.owner == "" || item.Node == "" || stays && p.nextOwner == "" {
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

func (s *state) eachOwned(items []command.Assignment, do func(owned, *command.Assignment) command.Status) command.PlainResult {
	res := command.PlainResult{Status: command.OK}
	for i := range items {
		item, status := &items[i], command.OK
		switch o := s.owned(item.EmitterRef); {
		case o == nil:
			status = command.NoSuchEmitter
		case o.ownership().Epoch != item.IfEpoch:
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
	o.edit(&s.tracker).paused = p.Paused
	if e, ok := o.(*emitter); ok {
		s.timePause(e)
	}
	if x, ok := o.(*source); ok && x.paused && !x.active { // a paused source gets no cleanup
		sourceRules{s}.drop(x)
	}
	return command.PlainResult{Status: command.OK}
}

// timePause notes the start of a pause. At its end, it credits the time to the running retry budgets (R24).
func (s *state) timePause(e *emitter) {
	switch {
	case e.paused && e.pausedAt == 0 && s.feature >= LevelWaits:
		e.pausedAt = s.stamp
	case !e.paused && e.pausedAt != 0:
		for _, t := range e.retries {
			t.Paused += max(0, s.stamp-max(e.pausedAt, t.FirstFailed))
			s.mark(t.row)
		}
		e.pausedAt = 0
	}
}
