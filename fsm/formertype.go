package fsm

import "penstock/fsm/internal/wire"

// FormerDefaults says which of a channel's invalid events may have got their type from an earlier default. An event doesn't
// record where its type came from, and a replay must not close its dead letter because a filter misses a default. It is zero
// below secondLevel.
type FormerDefaults struct {
	latest   string // the default before the last change
	latestTo uint64 // the last event before that change
	// The defaults of the events up to earlierTo are forgotten, so each of their types may be one.
	earlierTo uint64
}

// MayHaveTyped reports whether an earlier default may have given an event its type.
func (f FormerDefaults) MayHaveTyped(seq uint64, eventType string) bool {
	return seq <= f.earlierTo || (seq <= f.latestTo && eventType == f.latest)
}

// noteDefaultType remembers the channel's default type if want is about to replace it.
func (s *state) noteDefaultType(c *channel, want string) {
	f := &c.formerDefaults
	usedByInvalid := c.poisoned > 0 && c.seq > f.latestTo
	if s.feature < secondLevel || want == c.spec.Type || !usedByInvalid {
		return
	}

	*f = FormerDefaults{latest: c.spec.Type, latestTo: c.seq, earlierTo: f.latestTo}
	markChannelRowDirty(s, c, tableFormerDefaults)
}

// appendFormerDefaults encodes a channel's FormerDefaults, unless they are zero.
//
//	key    channel
//	value  latest s, latest to n, earlier to n
func appendFormerDefaults(dst []byte, c *channel, _ rowID) ([]byte, bool) {
	f := c.formerDefaults
	dst = wire.AppendUint(wire.AppendString(dst, f.latest), f.latestTo)
	return wire.AppendUint(dst, f.earlierTo), f.latestTo > 0
}

func readFormerDefaults(_ *state, c *channel, _ rowID, r *wire.Reader) {
	c.formerDefaults = FormerDefaults{latest: string(r.Bytes()), latestTo: r.Uint(), earlierTo: r.Uint()}
}
