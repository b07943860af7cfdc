package spec

// The values of retention.on_unresolved.
const (
	OnUnresolvedRefuse     = "refuse"
	OnUnresolvedDeadLetter = "dead_letter"
)

// formerMaxUnresolved was the default of earlier versions, together with OnUnresolvedRefuse. They stored both.
const formerMaxUnresolved = Size(10 << 30)

// BacklogLimit returns the limit of one emitter's undelivered events in bytes, on a node whose log may have logBytes.
func (r Retention) BacklogLimit(logBytes int64) uint64 {
	if r.MaxUnresolved > 0 {
		return uint64(r.MaxUnresolved)
	}
	return uint64(logBytes) / 4 * 3
}

// KeepFormerDefaults copies the defaults of earlier versions from the channel's stored settings, so that applying an
// old file again changes nothing. A change of on_unresolved gives up the former limit too.
func (r *Retention) KeepFormerDefaults(stored Retention) {
	if stored.OnUnresolved == OnUnresolvedRefuse {
		orElse(&r.OnUnresolved, OnUnresolvedRefuse)
	}
	if stored.MaxUnresolved == formerMaxUnresolved && r.OnUnresolved != "" && r.OnUnresolved == stored.OnUnresolved {
		orElse(&r.MaxUnresolved, formerMaxUnresolved)
	}
}

// GivesUpBacklog reports whether a failing destination's oldest deliveries become dead letters at the backlog limit.
// That is the default for every channel that can give up a delivery.
func (c *Channel) GivesUpBacklog() bool {
	return c.Retention.OnUnresolved != OnUnresolvedRefuse && c.Semantics != AtMostOnce && !c.parks()
}

func (c *Channel) parks() bool { return c.Order != OrderNone && c.OnKeyFailure == "park" }
