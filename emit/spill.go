package emit

import (
	"slices"
	"time"

	"penstock/internal/spec"
)

// spill keeps the backlog of a few throttled or stuck keys from using up Config.MaxWaiting, which would stop all
// other keys. It stores only the first sequence number of each batch. The runner reads the batch
// again when its key moves.
//
// Invariant: under order key, no batch is admitted while an earlier one with the same key is in the spill.
type spill struct {
	byKey   map[uint64]*fifo[uint64]
	count   int
	reading bool
	readAt  time.Time // not before

	// expiresAt estimates when the next batch of each key expires: not before the one that last left the spill.
	expiresAt map[uint64]int64
}

const (
	spillKeys    = 256
	spillBatches = 1 << 22 // 32 MiB

	// spillLane is the length at which a lane starts to spill. Shorter lanes are refilled from the spill.
	spillLane = 16
)

// mustAwaitSpill reports whether b belongs behind spilled batches but cannot join them.
func (r *runner) mustAwaitSpill(b *Batch) bool {
	if r.spill.count == 0 || r.cfg.Order != spec.OrderKey {
		return false
	}
	behind := slices.ContainsFunc(b.Deliveries, func(d Delivery) bool { return r.spill.byKey[d.OrderKey] != nil })
	return behind && (r.spill.count >= spillBatches || commonKey(r.cfg.Order, b.Deliveries) == 0)
}

// trySpill reports whether it has put b into the spill.
func (r *runner) trySpill(b *Batch) bool {
	crowded := r.capacityIsShort()
	if (!crowded && r.spill.count == 0) || r.spill.count >= spillBatches {
		return false
	}

	key := commonKey(r.cfg.Order, b.Deliveries)
	if r.spill.byKey[key] == nil {
		lane := r.lanes.byKey[key]
		merelySlow := len(lane) > 0 && !r.mode.mayBeStuck(lane[0])
		// Larger batches mix keys, and would stop at mustAwaitSpill.
		if !crowded || !r.backedUp(key) || merelySlow || len(r.spill.byKey) == spillKeys || b.Several() {
			return false
		}
		r.spill.byKey[key] = new(fifo[uint64])
		r.spill.expiresAt[key] = r.cfg.ExpiresAt(b.Deliveries)
	}

	r.spill.byKey[key].push(b.First)
	r.spill.count++
	return true
}

// backedUp reports whether a further batch with this key would only wait.
func (r *runner) backedUp(key uint64) bool {
	if r.cfg.Order == spec.OrderNone {
		_, throttled := r.mode.throttledUntil(key)
		return throttled
	}
	return len(r.lanes.byKey[key]) >= spillLane
}

// readSpilled reads the next spilled batch of a key that can move, or whose batches are expiring.
func (r *runner) readSpilled(now time.Time) {
	if r.spill.count == 0 || r.spill.reading || now.Before(r.spill.readAt) || !r.wantsMore() || !r.hasCapacityToResume() {
		return
	}

	expiredBy := r.expiredBy()
	for key, firsts := range r.spill.byKey {
		mayHaveExpired := r.spill.expiresAt[key] < expiredBy
		if (r.backedUp(key) && !mayHaveExpired) || r.dropResolvedSpill(key) {
			continue
		}
		r.spill.reading = true
		r.reader.readSpilled(key, firsts.front())
		return
	}
}

// dropResolvedSpill forgets the spill of key if no delivery is pending from its start on, and reports whether it
// did. Source.Next would block in that case, and its timeout would look like a damaged log.
func (r *runner) dropResolvedSpill(key uint64) bool {
	firsts := r.spill.byKey[key]
	if r.cfg.Resolved == nil || !r.cfg.Resolved(firsts.front(), r.reader.after) {
		return false
	}

	r.spill.count -= firsts.len()
	delete(r.spill.byKey, key)
	delete(r.spill.expiresAt, key)
	return true
}

// onSpilledRead admits a batch that was read back from the spill.
func (r *runner) onSpilledRead(d *readDone) {
	r.spill.reading = false
	if r.stop.stopping || r.reader.stopped() {
		return
	}

	firsts := r.spill.byKey[d.spillKey]
	if d.err != nil {
		if r.dropResolvedSpill(d.spillKey) {
			return
		}
		if r.spill.readAt.IsZero() {
			r.log.Error("pending deliveries cannot be read", "after", firsts.front()-1, "error", d.err)
		}
		r.spill.readAt = time.Now().Add(time.Second)
		return
	}

	if !r.spill.readAt.IsZero() {
		r.log.Info("pending deliveries can be read again")
	}
	r.spill.readAt = time.Time{}
	r.spill.count--
	if firsts.pop() == d.c.First { // otherwise it was resolved meanwhile
		r.spill.expiresAt[d.spillKey] = r.cfg.ExpiresAt(d.c.Deliveries)
		r.admit(d.c)
	}
	if firsts.len() == 0 {
		delete(r.spill.byKey, d.spillKey)
		delete(r.spill.expiresAt, d.spillKey)
	}
}
