package spec

// The values of retention.on_unresolved.
const (
	OnUnresolvedReject     = "reject"
	OnUnresolvedDeadLetter = "dead_letter"
)

// BacklogLimit returns the limit of one emitter's undelivered events in bytes, on a node whose log may have logBytes.
func (r Retention) BacklogLimit(logBytes int64) uint64 {
	if r.MaxUnresolved > 0 {
		return uint64(r.MaxUnresolved)
	}
	return uint64(logBytes) / 4 * 3
}

// GivesUpBacklog reports whether a failing destination's oldest deliveries become dead letters at the backlog limit.
// That is the default for every channel that can give up a delivery.
func (c *Channel) GivesUpBacklog() bool {
	return c.Retention.OnUnresolved != OnUnresolvedReject && c.Semantics != AtMostOnce && !c.parks()
}

// parks reports whether an event that has used up its retries holds back the events after it.
func (c *Channel) parks() bool { return c.Order != OrderNone && c.OnKeyFailure == "park" }
