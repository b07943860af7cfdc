package emit

import "time"

func (p *push) describe(s *Status, now time.Time) {
	t, clusterNow := p.run.deps.Target.Status(), p.cfg.Now()
	inCluster := func(local time.Time) time.Time {
		if local.IsZero() {
			return local
		}
		return clusterNow.Add(local.Sub(now))
	}
	s.LastSuccess, s.FailingSince, s.Down = inCluster(t.LastOK), inCluster(t.FailingSince), t.Open && now.Sub(t.OpenSince) >= downAfter
	s.InFlight, s.Retrying, s.Limited, s.Pace = p.run.slots.used, p.deferred(), p.limited, t.Pace
	if f := t.LastFailure; !f.At.IsZero() {
		f.At, f.Reason = inCluster(f.At), oneLine(f.Reason)
		s.LastFailure = &f
	} else if !p.inherited.At.IsZero() {
		s.LastFailure = new(p.inherited)
	}
	if next := p.nextAttempt(t.ProbeAt); next.After(now) {
		s.NextAttempt = inCluster(next)
	}
}

// nextAttempt returns the local time at which a waiting batch is tried. A probe needs a batch that is due.
func (p *push) nextAttempt(probeAt time.Time) time.Time {
	if !p.schedule.anyDue() && len(p.schedule.notDue) > 0 && p.schedule.notDue[0].due.After(probeAt) {
		return p.schedule.notDue[0].due
	}
	if p.wakeAt.After(probeAt) { // the emitter's rate
		return p.wakeAt
	}
	return probeAt
}

func (p *push) lastFailure() string { return p.failures.reason }
