package check

import (
	"math"

	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// checkLogs verifies the logs on disk. The committed prefix must be identical (I2), free of gaps, and on a
// majority. The events that the oracle derives from it must match those that the nodes returned.
func checkLogs(in Input, f *facts) *Result {
	r := newResult("logs")
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}
	if len(in.Logs) < max(1, in.Expect.MinFinalRead) {
		r.unknown("%d logs were read", len(in.Logs))
		return r
	}

	whole := 0
	for _, node := range sortedKeys(in.Logs) {
		l := in.Logs[node]
		if l.Problem != "" {
			r.unknown("the log of %s: %s", node, l.Problem)
			continue // gaps in a damaged log prove nothing
		}

		whole++
		for _, gap := range oracle.Gaps(l) {
			r.fail("gap: %s", gap)
		}
		r.Numbers["entries "+node] = int64(len(l.Entries))
	}

	committed := committedIndex(in.Observations)
	r.Numbers["compared up to"] = int64(committed)
	if committed == 0 {
		r.unknown("no node told how far the log is committed")
	}
	for _, d := range oracle.Differences(in.Logs, committed) {
		r.fail("diverged: %s", d)
	}
	durable(r, in, committed)

	if whole == 0 {
		return r // the oracle needs at least one complete log
	}

	state := oracle.Apply(oracle.Union(in.Logs, committed))

	// The log itself records that retained events were dropped, and the other checks allow for that.
	if state.First > 2 && state.First-1 <= f.horizon {
		r.Numbers["starts at"] = int64(state.First)
		return r
	}
	if state.First > 2 {
		r.unknown("the logs start at index %d: what counts cannot be computed from the start", state.First)
		return r
	}

	for _, channel := range in.Expect.Channels {
		compareAccepted(r, in, f, channel, state, committed)
	}
	return r
}

// durable verifies that each committed entry is on a majority of disks after the final power cut, before any
// repair. Otherwise a different power cut could have lost it (P1).
func durable(r *Result, in Input, committed uint64) {
	began := map[string]uint64{}
	for _, o := range in.Observations {
		if o.First > 0 {
			began[o.Node] = o.First
		}
	}
	thin, from := oracle.TooFew(in.Logs, committed, began)
	r.Numbers["on a majority from"] = int64(from)
	for _, t := range thin {
		if t.Held+t.Unknown > len(in.Logs)/2 {
			r.unknown("entries %d to %d are on %d of %d logs, and %d could not be read so far", t.From, t.To, t.Held, len(in.Logs), t.Unknown)
			continue
		}
		r.fail("entries %d to %d were committed, and only %d of %d logs hold them: not those of %v", t.From, t.To, t.Held, len(in.Logs), t.Missing)
	}
}

// committedIndex returns the highest index any node said was committed.
func committedIndex(observations []history.Observation) uint64 {
	var top uint64
	for _, o := range observations {
		top = max(top, o.Commit)
	}
	return top
}

// compareAccepted compares the events that the oracle derived from the log with those that the nodes returned.
func compareAccepted(r *Result, in Input, f *facts, channel string, state oracle.State, committed uint64) {
	if len(f.final[channel]) == 0 || state.Undecided[channel] {
		return
	}

	shown := map[string]history.Seen{}
	var first string
	for _, s := range f.stored(channel) {
		shown[s.Position] = s
		if first == "" {
			first = s.Position
		}
	}

	for _, a := range state.Accepted[channel] {
		s, ok := shown[a.Position]
		delete(shown, a.Position)
		switch {
		case !ok && (comparePositions(a.Position, first) < 0 || belowHorizon(f, a.Position)):
			r.Numbers["below the readable horizon"]++
		case !ok:
			r.fail("%s %s at %s counts by the log of channel %s, but no node shows it", a.Source, a.ID, a.Position, channel)
		case s.ID != a.ID || s.Source != a.Source:
			r.fail("position %s of channel %s is %s by the log and %s by the nodes", a.Position, channel, a.ID, s.ID)
		}
	}

	for _, position := range sortedKeys(shown) {
		if index, _ := splitPosition(position); index <= committed {
			r.fail("%s at %s of channel %s is shown, but does not count by the log", shown[position].ID, position, channel)
		}
	}

	for node, ledgers := range in.Final.Ledgers {
		if l, ok := ledgers[channel]; ok && l.Duplicates != state.Duplicates[channel] && l.Applied <= committed {
			r.fail("%s says %d duplicates on channel %s, the log says %d", node, l.Duplicates, channel, state.Duplicates[channel])
		}
	}

	r.Numbers["accepted "+channel] = int64(len(state.Accepted[channel]))
}

// DifferenceLine is the message that a node logs when it raises the finding state-differs. No fault excuses it, so it is either
// a real difference or a false alarm.
const DifferenceLine = "two nodes have different states"

// checkStateHashes verifies that the same log gives the same state on every node (I4 in docs/internals/design/foundations.md).
// A key of Hashes names either a log index, or the number of a hash in the node's list of periodic hashes. For the
// latter, the value includes the index, so the nodes must agree on that too.
func checkStateHashes(in Input, _ *facts) *Result {
	r := newResult("state hashes")
	type first struct{ node, hash string }
	at := map[string]first{}
	for _, o := range in.Observations {
		for k, hash := range o.Hashes {
			was, ok := at[k]
			if !ok {
				at[k] = first{o.Node, hash}
				continue
			}

			if was.node != o.Node {
				r.Numbers["compared"]++
			}
			if was.hash != hash {
				r.fail("state at %s: %s has %s, %s has %s", k, was.node, was.hash, o.Node, hash)
			}
		}
	}

	// If no two nodes reported the same key, the check proves nothing, so a pass becomes UNKNOWN.
	return r.compared(int(r.Numbers["compared"]), false, "")
}

// checkLeaders verifies that each term has at most one leader, and that no node's term decreases.
func checkLeaders(in Input, _ *facts) *Result {
	r := newResult("leaders and terms")
	leader := map[uint64]string{}
	lowest, highest := uint64(math.MaxUint64), uint64(0)
	newest, lost := map[string]uint64{}, disksLost(in)

	for _, o := range in.Observations {
		if o.Term > 0 && o.Term < newest[o.Node] && !lost[o.Node] {
			r.fail("%s was in term %d and is in term %d at %.1fs: a term was forgotten", o.Node, newest[o.Node], o.Term, float64(o.T)/1e9)
		}
		newest[o.Node] = max(newest[o.Node], o.Term)
		if o.Term > 0 {
			lowest, highest = min(lowest, o.Term), max(highest, o.Term)
		}

		if o.State != "leader" {
			continue
		}
		if was, ok := leader[o.Term]; ok && was != o.Node {
			r.fail("term %d: %s and %s both call themselves leader", o.Term, was, o.Node)
		}
		leader[o.Term] = o.Node
	}

	if highest > 0 {
		r.Numbers["terms"] = int64(highest - lowest + 1)
	}
	r.Numbers["leaders seen"] = int64(len(leader))

	// If no leader was observed, a pass becomes UNKNOWN.
	return r.compared(len(leader), false, "")
}

// checkReactions fails on forbidden behaviour, such as surviving a failed fsync, an unexpected exit, a panic
// or a data race.
func checkReactions(in Input, _ *facts) *Result {
	r := newResult("reactions")
	for _, f := range in.Faults {
		switch f.Phase {
		case history.Violation:
			r.fail("%s %v at %.1fs: %s", f.Kind, f.Targets, float64(f.T)/1e9, f.Detail)
		case history.Error:
			r.Numbers["errors of the nemesis itself"]++
		case history.Exited:
			r.Numbers["ends of processes"]++
		}
	}

	for _, alarm := range in.Final.Alarms {
		r.fail("in a node's log: %s", alarm)
	}
	return r
}

// checkLiveness verifies that the cluster recovered in time after the faults were healed.
func checkLiveness(in Input, _ *facts) *Result {
	r := newResult("liveness")
	if len(in.Final.Liveness) == 0 {
		r.unknown("no liveness phase was run")
	}

	for _, l := range in.Final.Liveness {
		r.Numbers[l.Name+" ms"] = l.Took / 1e6
		if !l.OK {
			r.fail("%s: not within %.0fs: %s", l.Name, float64(l.Bound)/1e9, l.Note)
		}
	}
	return r
}
