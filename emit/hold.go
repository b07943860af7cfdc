package emit

import (
	"maps"
	"time"

	"penstock/emit/target"
	"penstock/internal/spec"
)

// keyHolds has the order keys that the destination has rate-limited, each with the end of its wait. Lanes do
// not suffice, because order none has none, and a batch that is given up leaves them.
type keyHolds map[uint64]time.Time

// expire forgets holds a second after their end, so that a key stays listed while it is refused again and again.
func (h keyHolds) expire(now time.Time) {
	maps.DeleteFunc(h, func(_ uint64, until time.Time) bool { return now.Sub(until) > time.Second })
}

// commonKey returns the order key that all deliveries share, or 0.
func commonKey(order spec.Order, deliveries []Delivery) uint64 {
	if order == spec.OrderTotal {
		return 1
	}
	for i := 1; i < len(deliveries); i++ {
		if deliveries[i].OrderKey != deliveries[0].OrderKey {
			return 0
		}
	}
	return deliveries[0].OrderKey
}

// noteAnswer holds the key of bs if its attempt at the given time was rate-limited.
func (p *push) noteAnswer(bs *trackedBatch, at time.Time, status int, retryAfter time.Duration) {
	p.setLimited(bs, target.RateLimited(status, retryAfter))
	if !bs.pushed.limited || bs.key == 0 || len(p.chooser.holds) >= p.cfg.MaxWaiting {
		return
	}
	if until := at.Add(target.RetryDelay(p.cfg.Emitter.Retry, bs.seed, 1, retryAfter)); until.After(p.chooser.holds[bs.key]) {
		p.chooser.holds[bs.key] = until
	}
}

func (p *push) setLimited(bs *trackedBatch, limited bool) {
	switch {
	case limited && !bs.pushed.limited:
		p.limited++
	case !limited && bs.pushed.limited:
		p.limited--
	}
	bs.pushed.limited = limited
}
