package check

import (
	"math"
	"time"

	"penstock/jepsen/destination"
)

// DiscardCount is the number of discarded events that a ledger has shown for an emitter.
type DiscardCount struct {
	Emitter string
	By      int64 // when the response arrived, since the start of the run
	Events  uint64
}

// lateAfterExpiry is how long after its expiry a batch may arrive. An attempt may start one second late. The rest is for
// the cluster's time, which can fall behind when a standby takes over a bucket.
const lateAfterExpiry = 3 * time.Second

// expiryOf returns the bounds of an event's expiry. It was committed between its first send and its acknowledgement.
func (t Timing) expiryOf(v *fate) (earliest, latest int64) {
	if v == nil {
		return 0, math.MaxInt64
	}

	earliest = t.due(v, v.sentAt) + int64(t.ExpireAfter)
	if v.ok == 0 {
		return earliest, math.MaxInt64
	}
	return earliest, t.due(v, v.ackedAt) + int64(t.ExpireAfter)
}

// checkExpiry verifies that no event is discarded before it has expired, and that no attempt begins well after all its
// events have (P16). Operators must not discard events at these emitters, and checkDiscards judges the attempts of their jobs.
func checkExpiry(in Input, f *facts) *Result {
	r := newResult("expiry")
	for _, e := range in.Emitters {
		if e.Timing.ExpireAfter > 0 {
			checkLateAttempts(r, in, f, e)
			checkEarlyDiscards(r, in, f, e)
		}
	}
	return r.compared(int(r.Numbers["attempts"]+r.Numbers["expired"]), true, "no emitter of the workload has an expire_after")
}

func checkLateAttempts(r *Result, in Input, f *facts, e EmitterInfo) {
	for _, a := range in.Attempts {
		if a.Emitter != e.Name || len(a.Events) == 0 || in.mayBeCopy(a) {
			continue
		}
		r.Numbers["attempts"]++

		if expired, late := isLate(in, f, e, a); late {
			r.fail("%s got %v at %v, although they had expired by %v", e.Name, a.Events, round(in.since(a.At)), round(expired))
		}
	}
}

// isLate reports whether an attempt began well after all its events had expired, and by when they had.
func isLate(in Input, f *facts, e EmitterInfo, a destination.Attempt) (expired int64, late bool) {
	if e.Timing.ExpireAfter == 0 {
		return math.MaxInt64, false
	}

	for _, event := range a.Events {
		_, latest := e.Timing.expiryOf(f.fateOf(e.Channel, event))
		expired = max(expired, latest)
	}
	at := in.since(a.At)
	return expired, at-clockError(at)-int64(lateAfterExpiry) > expired
}

// checkEarlyDiscards works with counts, because a ledger does not name events. An event that has vanished, and had not
// expired when a ledger was read, must be among those that were discarded later.
func checkEarlyDiscards(r *Result, in Input, f *facts, e EmitterInfo) {
	final, found := rowOf(in, e)
	if !found {
		return
	}
	r.Numbers["expired"] += int64(final.Discarded)

	vanished := missingAt(in, f, e)
	for _, count := range in.DiscardCounts {
		if count.Emitter != e.Name {
			continue
		}

		var unexpired uint64
		for _, s := range vanished {
			earliest, _ := e.Timing.expiryOf(f.fateOf(e.Channel, s.Source+" "+s.ID))
			if earliest > count.By+clockError(count.By) {
				unexpired++
			}
		}

		explained := final.Discarded - min(final.Discarded, count.Events) + final.Lost + final.Pending
		if unexpired > explained {
			r.fail("%s had discarded %d events by %v, and %d of them had not expired", e.Name, count.Events, round(count.By), unexpired-explained)
		}
	}
}
