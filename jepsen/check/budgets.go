package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// listing is one successful read of the dead letters.
type listing struct {
	from, to int64
	fresh    []history.Seen
}

// checkBudgets verifies that a rejected event becomes a dead letter when its ttl expires on the harness's clock. That must
// never happen earlier, and at most one backoff later. The deadline is extended while the emitter has no working owner.
//
// The ttl starts with the first failed attempt that the owner has recorded. The earliest start is the write, because an
// attempt can fail before it reaches the destination. followAttempts has the other bound.
func checkBudgets(in Input, f *facts) *Result {
	r := newResult("retry budgets")
	if in.Expect.TTLNanos == 0 {
		return r.leaveOut(untimed)
	}

	ttl := time.Duration(in.Expect.TTLNanos)
	written := map[string]pair{} // by position
	for _, responses := range resends(f) {
		for _, p := range responses {
			if p.complete != nil && p.complete.Type == history.OK && p.complete.Acks[0].DuplicateOf == "" {
				written[p.complete.Acks[0].Position] = p
			}
		}
	}

	reads := listings(f)
	dead, last := map[string]bool{}, int64(0)
	busy, attempts := disturbances(in), timedAttempts(in)
	step := in.Expect.BackoffNanos + int64(Tolerance(ttl)) // the longest time between two attempts
	checkDeadline := func(p pair, missing int64) {
		id := p.invoke.IDs[0]
		start, overrun := followAttempts(in, attempts[id], calmFor(busy, p.complete.T, step)+step, step)
		if missing > min(overrun, calm(busy, start+int64(ttl)+step)) {
			r.fail("%s, written at %v of the run, is no dead letter at %v, its ttl of %v began by %v", id, round(p.invoke.T), round(missing), ttl, round(start))
		}
	}

	for _, l := range reads {
		for _, s := range l.fresh {
			dead[s.Position] = true
			p, known := written[s.Position]
			if !known {
				continue // the response to its write never arrived
			}
			if !strings.HasPrefix(p.invoke.IDs[0], "doomed") {
				// The ttl may end in the pause between two probes.
				if longestOutage(in, p.invoke.T, l.to) < ttl-time.Duration(step) {
					r.fail("%s at %s is a dead letter, and its destination rejects nothing of the kind", p.invoke.IDs[0], s.Position)
				}
				continue
			}

			r.Numbers["dead letters"]++
			if lived := time.Duration(l.to - p.invoke.T); lived < ttl-Tolerance(ttl) {
				r.fail("given up early: %s at %s was written at %v of the run and is a dead letter %v later, its ttl is %v",
					p.invoke.IDs[0], s.Position, round(p.invoke.T), lived.Round(time.Millisecond), ttl)
			}
			checkDeadline(p, last)
		}

		last = l.from
	}

	for position, p := range written {
		if strings.HasPrefix(p.invoke.IDs[0], "doomed") && !dead[position] {
			checkDeadline(p, last)
		}
	}

	return r.compared(int(r.Numbers["dead letters"]), false, "")
}

// timedAttempts returns the attempts at each id of the timed channel, oldest first.
func timedAttempts(in Input) map[string][]destination.Attempt {
	byID := map[string][]destination.Attempt{}
	for _, a := range slices.SortedFunc(slices.Values(in.TimedAttempts), func(a, b destination.Attempt) int { return cmp.Compare(a.At, b.At) }) {
		for _, event := range a.Events {
			_, id, _ := strings.Cut(event, " ")
			byID[id] = append(byID[id], a)
		}
	}
	return byID
}

const (
	// resendFailures is the number of failed attempts in a row after which the circuit breaker for resends may be open.
	resendFailures = 8
	// newFailures is the number of different events that must fail in a row before the one for new events may be open.
	newFailures = 32
)

// longestOutage returns the longest time between from and to for which failed attempts show that the destination was down. An
// outage lasts from the opening of the breaker for resends to its last failure, and counts only if it has stopped new events too.
// An event that waits through it for a whole ttl becomes a dead letter, even if the destination would have taken it.
func longestOutage(in Input, from, to int64) time.Duration {
	var longest, openSince int64
	failures, failedEvents := 0, map[string]bool{}
	for _, a := range slices.SortedFunc(slices.Values(in.TimedAttempts), func(a, b destination.Attempt) int { return cmp.Compare(a.At, b.At) }) {
		at := max(in.since(a.At), from)
		if at > to {
			break
		}
		if a.Kept {
			failures = 0
			clear(failedEvents)
			continue
		}

		failures++
		if failures == resendFailures {
			openSince = at
		}

		failedEvents[strings.Join(a.Events, " ")] = true
		if len(failedEvents) >= newFailures {
			longest = max(longest, at-openSince)
		}
	}
	return time.Duration(longest)
}

// overrunAttempts is the number of attempts after the ttl that no owner needs: it gives up after the first, and a
// second may come from a new run on the same node.
const overrunAttempts = 3

// followAttempts returns the latest time at which the ttl of an event may have begun. recorded is a time by which an
// owner must have made an attempt and committed it. Until then, each new owner may begin the ttl again. An owner
// may be new if the sender has changed, has ended, or has been silent for more than a step.
//
// overrun is the time at which one owner was still retrying after the ttl, or never. No fault excuses that.
func followAttempts(in Input, attempts []destination.Attempt, recorded, step int64) (start, overrun int64) {
	ttl, beyond := time.Duration(in.Expect.TTLNanos), 0
	start = recorded
	for i, a := range attempts {
		at := in.since(a.At)
		mayBeNewOwner := i == 0 ||
			a.From != attempts[i-1].From ||
			a.At-attempts[i-1].At > step ||
			ended(in, a.From, in.since(attempts[i-1].At), at)
		if mayBeNewOwner {
			beyond = 0
			if at <= recorded {
				start = at
			}
		}

		if at >= start+int64(ttl+Tolerance(ttl)) {
			beyond++
		}
		if beyond == overrunAttempts {
			return start, at
		}
	}

	return start, never
}

// ended reports whether the process of a node has ended between two times of the run.
func ended(in Input, host string, from, to int64) bool {
	return slices.ContainsFunc(in.Faults, func(f history.Fault) bool {
		return f.Phase == history.Exited && from <= f.T && f.T <= to && slices.Contains(f.Targets, host)
	})
}

// listings returns the successful reads of the dead letters, oldest first.
func listings(f *facts) (all []listing) {
	for _, p := range f.pairs {
		if p.invoke != nil && p.invoke.F == history.DeadLetters && p.complete != nil && p.complete.Type == history.OK {
			all = append(all, listing{p.invoke.T, p.complete.T, p.complete.Seen})
		}
	}

	slices.SortFunc(all, func(a, b listing) int { return cmp.Compare(a.from, b.from) })
	return all
}

// span is a part of the run.
type span struct{ from, to int64 }

const (
	// settling is how long after a node's start or the end of a fault emitters may still move, to even out the load.
	settling = int64(15 * time.Second)
	// electing is how long after a change of leader the owners of emitters may have no lease.
	electing = int64(8 * time.Second)
)

// never is later than the end of any run.
const never = 1 << 61

// disturbs reports whether a fault may delay the timed channel. A stepped clock may not, and neither may the trouble of
// another emitter.
func disturbs(in Input, f history.Fault) bool {
	_, ofEmitter := in.emitter(strings.Join(f.Targets, " "))
	return !ofEmitter && !strings.HasPrefix(f.Kind, "dest-") && !strings.HasPrefix(f.Kind, "clock")
}

// disturbances returns the times in which an emitter may have no owner that acts: a node is down, the leader is new,
// or a fault acts on nodes, disks or the network.
func disturbances(in Input) (all []span) {
	down, acting := map[string]int64{}, map[int]int{}
	for _, f := range in.Faults {
		if i, is := acting[f.ID]; is && f.Phase == history.End {
			all[i].to = f.T + settling
		}
		if f.Phase == history.Begin && disturbs(in, f) {
			acting[f.ID] = len(all)
			all = append(all, span{f.T, never})
		}

		for _, host := range f.Targets {
			switch since, is := down[host]; {
			case f.Phase == history.Exited && !is:
				down[host] = f.T
			case f.Phase == history.Started && is:
				all = append(all, span{since, f.T + settling})
				delete(down, host)
			}
		}
	}

	for _, since := range down {
		all = append(all, span{since, never})
	}

	term := uint64(0)
	for _, o := range in.Observations {
		if o.Term > term {
			all = append(all, span{o.T - int64(time.Second), o.T + electing})
			term = o.Term
		}
	}

	slices.SortFunc(all, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	return all
}

// calm returns the first time at or after t that is outside all disturbances.
func calm(busy []span, t int64) int64 { return calmFor(busy, t, 0) }

// calmFor returns the start of the first undisturbed period of the given length, at or after t.
func calmFor(busy []span, t, length int64) int64 {
	for _, s := range busy {
		if s.from <= t+length && t < s.to {
			t = s.to
		}
	}
	return t
}
