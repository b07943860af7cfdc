package emit

import (
	"maps"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// throttledKeys has the order keys that the destination has rate-limited, each with the end of its wait. Lanes do
// not suffice, because order none has none, and a batch that is given up leaves them.
type throttledKeys map[uint64]time.Time

// maxThrottledKeys bounds their memory. Beyond it, only the rate-limited batch itself waits.
const maxThrottledKeys = 65_536

// expire forgets a key a second after its wait, so that a key stays listed while it is rate-limited again and again.
func (k throttledKeys) expire(now time.Time) {
	maps.DeleteFunc(k, func(_ uint64, until time.Time) bool { return now.Sub(until) > time.Second })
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

// noteResponse throttles the key of the batch if its attempt at the given time was rate-limited.
func (p *push) noteResponse(batch *trackedBatch, at time.Time, class delivery.Class, retryAfter time.Duration) {
	p.setLimited(batch, target.RateLimited(class, retryAfter))
	if !batch.pushed.limited || batch.key == 0 || len(p.chooser.throttled) >= maxThrottledKeys {
		return
	}

	delay := target.RetryDelay(p.cfg.Emitter.Retry, batch.seed, 1, retryAfter)
	if until := at.Add(delay); until.After(p.chooser.throttled[batch.key]) {
		p.chooser.throttled[batch.key] = until
	}
}

func (p *push) setLimited(batch *trackedBatch, limited bool) {
	switch {
	case limited && !batch.pushed.limited:
		p.limited++
	case !limited && batch.pushed.limited:
		p.limited--
	}
	batch.pushed.limited = limited
}
