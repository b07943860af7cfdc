package check

import (
	"fmt"
	"slices"
	"strings"

	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// lingering is how long an old owner's late attempts may keep arriving, counted from the first. It covers
// attempts in flight when the lease expired, and those that a paused process sends when it resumes.
const lingering = int64(6e9)

// burst limits the number of late attempts. It is the default concurrency of 16, plus a margin.
const burst = 48

// handOver is how long a live owner may take to learn that an emitter was rebalanced to another node. It still holds its
// lease, so it keeps sending until it applies the entry or has an outcome rejected.
const handOver = skew / 4

// skew is how far the stamps of the log may be from the clock of the destinations.
const skew = int64(2e9)

// checkFencing verifies that an old owner stops sending once the log has reassigned the emitter, and that a
// restarted one does not begin. It compares log stamps with destination times, which share one clock.
func checkFencing(in Input, _ *facts) *Result {
	r := newResult("fencing")
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}
	if len(in.Logs) == 0 {
		r.unknown("no log was read")
		return r
	}

	state := oracle.Apply(oracle.Union(in.Logs, committedIndex(in.Observations)))
	owners := state.Owners

	starts := map[string][]int64{}
	for _, f := range in.Faults {
		if f.Phase == history.Started && len(f.Targets) == 1 {
			starts[f.Targets[0]] = append(starts[f.Targets[0]], f.Wall)
		}
	}

	sent := map[string][]int64{} // emitter and node -> when it sent
	for _, a := range in.Attempts {
		sent[a.Emitter+" "+a.From] = append(sent[a.Emitter+" "+a.From], a.At)
	}

	count := map[string]int{} // attempts made after the old owner must have known
	knows := map[string]int64{}
	late := map[string]int64{} // emitter, node, ownership -> first attempt that came too late
	for _, a := range in.Attempts {
		at := ownership(owners[a.Emitter], a.At)
		if a.From == "" || at < 0 || in.mayBeCopy(a) { // another emitter's owner may send those
			continue
		}
		r.Numbers["attempts"]++
		owner := owners[a.Emitter][at]
		if owner.Node == "" || hostOf(owner.Node) == a.From {
			continue
		}
		terms, next := owners[a.Emitter], at+1
		if next < len(terms) && hostOf(terms[next].Node) == a.From && terms[next].Since-a.At < skew {
			continue // it is the next owner, and the clocks differ a little
		}

		r.Numbers["by an old owner"]++
		began := latest(starts[a.From], a.At)
		underWay := slices.ContainsFunc(sent[a.Emitter+" "+a.From], func(t int64) bool { return began <= t && t <= owner.Since })
		if began > 0 && !underWay && a.At-owner.Since > skew/4 {
			r.Numbers["by a restarted old owner"]++
			r.fail("%s began to send for %s %.1fs after its restart, %.1fs after the log had given it to %s (%v)", a.From, a.Emitter,
				float64(a.At-began)/1e9, float64(a.At-owner.Since)/1e9, owner.Node, a.Events[:min(1, len(a.Events))])
		}

		name := fmt.Sprint(a.Emitter, a.From, at)
		if _, ok := late[name]; !ok {
			late[name] = a.At
			knows[name] = learned(in, owners, a.Emitter, a.From, at)
		}
		if a.At-late[name] > lingering {
			r.fail("%s went on for %.1fs to send for %s, which the log had given to %s", a.From, float64(a.At-late[name])/1e9, a.Emitter, owner.Node)
		}

		if a.At < knows[name] {
			continue
		}
		count[name]++
		if count[name] == burst+1 {
			r.fail("%s sent more than %d times for %s, which the log had given to %s", a.From, burst, a.Emitter, owner.Node)
		}
	}

	return r.compared(int(r.Numbers["attempts"]), state.First > 2, "the logs begin above the creation of the channels: whose an emitter was is not known")
}

// learned returns the time from which a node must know that it has lost an emitter. A silent or stopping node
// loses all its emitters at once and has stopped by the entry's stamp. A node that keeps some is being
// rebalanced and needs longer, because the stamp precedes the commit.
func learned(in Input, owners map[string][]oracle.Owner, emitter, from string, at int) int64 {
	terms := owners[emitter]
	since := terms[at].Since
	if at == 0 || hostOf(terms[at-1].Node) != from || !has(owners, terms[at-1].Node, since) {
		return since
	}

	begins := since + lingering
	for _, a := range in.Attempts {
		if a.Emitter == emitter && a.From == hostOf(terms[at].Node) && a.At >= since {
			begins = min(begins, a.At)
		}
	}
	return max(begins, since+handOver)
}

// has reports whether the log gives any emitter to a node at a time.
func has(owners map[string][]oracle.Owner, node string, at int64) bool {
	for _, terms := range owners {
		if i := ownership(terms, at); i >= 0 && terms[i].Node == node {
			return true
		}
	}
	return false
}

// latest returns the last of the times up to a moment, 0 when there is none.
func latest(times []int64, upTo int64) int64 {
	var found int64
	for _, t := range times {
		if t <= upTo {
			found = max(found, t)
		}
	}
	return found
}

// ownership returns the index of the term in force at the given time, or -1 if there was none yet.
func ownership(terms []oracle.Owner, at int64) int {
	found := -1
	for i, t := range terms {
		if t.Since <= at {
			found = i
		}
	}
	return found
}

// hostOf returns the host of a node id; a replaced node n2r1 runs on n2.
func hostOf(id string) string {
	host, _, _ := strings.Cut(id, "r")
	return host
}
