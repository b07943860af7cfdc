package check

import (
	"cmp"
	"slices"
	"time"

	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// Tolerance returns the allowed error for a window or retry budget: 1%, but at least one second.
func Tolerance(d time.Duration) time.Duration { return max(d/100, time.Second) }

// Forgotten returns the time after which an id must be forgotten. Ids expire in steps of 1/16 of the window.
func Forgotten(window time.Duration) time.Duration { return window + window/16 + Tolerance(window) }

// behind returns how far the cluster's time may fall behind, beyond the tolerance. A standby takes it from a heartbeat,
// which is as old as one PUT and one GET of a slow bucket (docs/internals/design/membership.md#time). Nothing may make it run ahead.
func behind(in Input) time.Duration {
	if in.Expect.Bucket {
		return 8 * time.Second
	}
	return 0
}

// untimed explains why the timing checks are left out of most runs.
const untimed = "no window and no budget ends during such a run"

// round rounds a time since the start of the run for display.
func round(nanos int64) time.Duration { return time.Duration(nanos).Round(10 * time.Millisecond) }

// resends returns the requests for each id of the timed channel, in order. It includes those that are unfinished or have an
// unknown outcome.
func resends(f *facts) map[string][]pair {
	byID := map[string][]pair{}
	for _, p := range f.pairs {
		if p.invoke != nil && p.invoke.F == history.Resend {
			byID[p.invoke.IDs[0]] = append(byID[p.invoke.IDs[0]], p)
		}
	}
	for _, all := range byID {
		slices.SortFunc(all, func(a, b pair) int { return cmp.Compare(a.invoke.T, b.invoke.T) })
	}
	return byID
}

// checkWindows verifies by the harness's clock that an id is deduplicated for its whole window, and is
// forgotten soon after.
func checkWindows(in Input, f *facts) *Result {
	r := newResult("dedup windows")
	if in.Expect.WindowNanos == 0 {
		return r.leaveOut(untimed)
	}

	byID := resends(f)
	for _, id := range sortedKeys(byID) {
		checkWindow(r, time.Duration(in.Expect.WindowNanos), behind(in), id, byID[id])
	}

	// If no duplicate came just before the end of its window, a pass becomes UNKNOWN.
	return r.compared(int(r.Numbers["duplicates just before the end"]), false, "")
}

func checkWindow(r *Result, window, behind time.Duration, id string, responses []pair) {
	var first *pair // the event that the id stands for now
	unclear, underWay := false, false
	for _, p := range responses {
		if p.complete == nil || p.complete.Type == history.Info {
			underWay = true // a node goes on with a request whose connection has broken

			// The event may have been accepted, unless the window was still open.
			unclear = unclear || first == nil || p.complete == nil || time.Duration(p.complete.T-first.invoke.T) > window-Tolerance(window)
			continue
		}
		if p.complete.Type != history.OK || len(p.complete.Acks) != 1 {
			continue
		}

		ack := p.complete.Acks[0]
		isNew := ack.DuplicateOf == ""
		if first == nil || unclear {
			if isNew {
				first, unclear = &p, false
			}
			continue
		}

		was := first.complete.Acks[0].Position
		longest, shortest := time.Duration(p.complete.T-first.invoke.T), time.Duration(p.invoke.T-first.complete.T)
		switch {
		case isNew && longest <= window-Tolerance(window):
			r.fail("taken twice: %s was taken at %s, and %v later at %s, within its window of %v (%v to %v of the run)",
				id, was, longest.Round(time.Millisecond), ack.Position, window, round(first.invoke.T), round(p.complete.T))
		case !isNew && ack.DuplicateOf != was && underWay && longest > window-Tolerance(window):
			unclear = true // that request was taken after the window
		case !isNew && ack.DuplicateOf != was:
			r.fail("%s was taken at %s, and its resend is called a duplicate of %s", id, was, ack.DuplicateOf)
		case !isNew && shortest >= Forgotten(window)+behind:
			r.fail("still known: %s was taken at %s, and %v later it is a duplicate; its window is %v (%v to %v of the run)",
				id, was, shortest.Round(time.Millisecond), window, round(first.invoke.T), round(p.complete.T))
		case !isNew && longest > window-2*Tolerance(window) && longest <= window-Tolerance(window):
			r.Numbers["duplicates just before the end"]++
		case isNew:
			r.Numbers["taken anew after the end"]++
		}

		if isNew {
			first = &p
		}
	}
}

// stamped is an acknowledged write with the cluster's time of its entry.
type stamped struct {
	index    uint64
	from, to int64 // the harness's clock
	stamp    int64
}

// checkClusterTime verifies that the timestamps of log entries are as far apart as the requests that created them, across
// all leader changes and outages. It also catches a clock that starts in 1970.
func checkClusterTime(in Input, f *facts) *Result {
	r := newResult("cluster time")
	if in.Expect.WindowNanos == 0 {
		return r.leaveOut(untimed)
	}
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}

	writes := stampedWrites(in, f)
	r.Numbers["instants"] = int64(len(writes))
	if len(writes) > 0 && time.Unix(0, writes[0].stamp).UTC().Year() < 2000 {
		r.fail("the cluster's time is %v at entry %d", time.Unix(0, writes[0].stamp).UTC(), writes[0].index)
	}

	for i, base := 1, 0; i < len(writes); i++ {
		a, b := writes[base], writes[i]
		passed := time.Duration(b.stamp - a.stamp)
		least, most := time.Duration(b.from-a.to), time.Duration(b.to-a.from)
		bound := Tolerance(most)
		off := max(passed-most, least-passed-behind(in), 0)
		r.Numbers["most off, ms"] = max(r.Numbers["most off, ms"], off.Milliseconds())

		if off > bound {
			r.fail("the cluster's time went on by %v from entry %d to %d, while %v passed (%v to %v of the run)",
				passed.Round(time.Millisecond), a.index, b.index, most.Round(time.Millisecond), round(a.from), round(b.to))
			base = i // report each jump only once
		}
	}

	// If there were no timestamps to compare, a pass becomes UNKNOWN.
	return r.compared(len(writes), false, "")
}

// stampedWrites returns the acknowledged writes in log order.
func stampedWrites(in Input, f *facts) (all []stamped) {
	stamps := map[uint64]int64{}
	for _, e := range oracle.Union(in.Logs, committedIndex(in.Observations)) {
		stamps[e.Index] = e.Stamp
	}

	for _, p := range f.pairs {
		if p.invoke == nil || p.complete == nil || p.complete.Type != history.OK || len(p.complete.Acks) == 0 {
			continue
		}
		ack := p.complete.Acks[0]
		index, _ := splitPosition(ack.Position)
		if stamp := stamps[index]; ack.DuplicateOf == "" && stamp != 0 {
			all = append(all, stamped{index, p.invoke.T, p.complete.T, stamp})
		}
	}

	slices.SortFunc(all, func(a, b stamped) int { return cmp.Compare(a.index, b.index) })
	return all
}
