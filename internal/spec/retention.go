package spec

// BacklogLimit returns the limit of one emitter's undelivered events in bytes, on a node whose log may have logBytes.
func (r Retention) BacklogLimit(logBytes int64) uint64 {
	if r.MaxUnresolved > 0 {
		return uint64(r.MaxUnresolved)
	}
	return uint64(logBytes) / 4 * 3
}
