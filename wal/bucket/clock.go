package bucket

import (
	"time"

	"github.com/google/uuid"
)

// activeNodeClock is a follower's copy of the active node's time.
type activeNodeClock struct {
	nonce  uuid.UUID // of the head that was read last
	polled time.Time // when that was

	time, read time.Time // the last Head.Time that was fresh, and when it was read
}

// observe takes the time from a head that was just read. A head is known to be fresh only if it has replaced one that
// was read a moment ago.
func (c *activeNodeClock) observe(h Head) {
	now := time.Now()
	if h.Nonce != c.nonce && now.Sub(c.polled) <= takeOverAfter && !h.Time.IsZero() {
		c.time = h.Time
		c.read = now
	}

	c.nonce = h.Nonce
	c.polled = now
}

// ActiveNodeTime continues the last active node's Config.Now without a wall clock. It lags by one PUT and the time between
// two polls. known is false unless the follower has watched a live active node.
func (f *Follower) ActiveNodeTime() (now time.Time, known bool) {
	return f.clock.time.Add(time.Since(f.clock.read)), !f.clock.time.IsZero()
}
