package replay

import (
	"context"
	"errors"

	"penstock/emit"
)

// errExpired means that the events of a scheduled replay have expired while it waited for its turn.
var errExpired = errors.New("the event has expired")

// hasExpired reports whether all events of g have expired. It returns false if they cannot be read, because Reserve checks
// again before they are sent.
func (g *letterGroup) hasExpired(ctx context.Context) bool {
	if g.cfg.Emitter.ExpireAfter == 0 {
		return false
	}

	// An event was due by the time it became a dead letter, so a scan need not read the old ones again and again.
	var newest int64
	for _, l := range g.letters {
		newest = max(newest, l.Stamp)
	}
	if g.cfg.Calendar.Add(newest, g.cfg.Emitter.ExpireAfter.Duration()) <= g.cfg.Now().UnixNano() {
		return true
	}

	deliveries, err := g.deps.Letters.Load(ctx, g.letters)
	return err == nil && g.allExpired(ctx, deliveries)
}

// allExpired reports whether the emitter has an expire_after, and it has passed for all the deliveries.
func (r *Replayer) allExpired(ctx context.Context, deliveries []emit.Delivery) bool {
	if r.cfg.Emitter.ExpireAfter == 0 {
		return false
	}

	now := r.cfg.Now().UnixNano()
	for _, d := range deliveries {
		if r.deps.Timetable != nil {
			// If deliver_at fails, the event counts as due at its commit, like a pending event that has had an attempt.
			d.Due, _ = r.deps.Timetable.Due(ctx, &d, d.Accepted)
		}
		if r.cfg.ExpiresAt([]emit.Delivery{d}) > now {
			return false
		}
	}
	return true
}
