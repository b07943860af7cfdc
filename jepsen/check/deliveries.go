package check

import (
	"regexp"
	"slices"
	"strings"

	"penstock/jepsen/client"
	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// keptBy lists, per emitter, the events its destination kept, in the order it kept them.
func keptBy(attempts []destination.Attempt) map[string][]string {
	kept := map[string][]string{}
	for _, a := range attempts {
		kept[a.Emitter] = append(kept[a.Emitter], a.KeptEvents()...)
	}
	return kept
}

// keptOnce returns the set of delivered events for each emitter that has a destination.
func keptOnce(in Input) map[string]map[string]bool {
	once, kept := map[string]map[string]bool{}, keptBy(in.Attempts)
	for _, e := range in.Emitters {
		if !e.posts() {
			continue
		}

		once[e.Name] = map[string]bool{}
		for _, event := range kept[e.Name] {
			once[e.Name][event] = true
		}
	}

	return once
}

// deadBy lists, per emitter, the positions of its dead letters as the cluster lists them.
func deadBy(in Input) map[string]map[string]bool {
	dead := map[string]map[string]bool{}
	for _, letters := range in.Final.DeadLetters {
		for _, d := range letters {
			if dead[d.Emitter] == nil {
				dead[d.Emitter] = map[string]bool{}
			}
			dead[d.Emitter][d.Position] = true
		}
	}

	return dead
}

// checkDeliveries verifies that each stored event that an emitter selects has reached its destination or is a dead letter,
// and that destinations received only stored events. Duplicates are only counted, because delivery is at least once.
func checkDeliveries(in Input, f *facts) *Result {
	r := newResult("deliveries")
	kept := keptBy(in.Attempts)
	dead := deadBy(in)

	for _, a := range in.Attempts {
		for i, event := range a.Events {
			if i < len(a.Sums) && a.Lacks[event] == nil {
				changed(r, f, in, a.Emitter, event, a.Sums[i], "the destination of "+a.Emitter)
			}
		}
	}

	for _, e := range in.Emitters {
		if !e.posts() || len(f.final[e.Channel]) == 0 {
			continue
		}

		got := map[string]int{}
		for _, event := range kept[e.Name] {
			got[event]++
		}
		for _, n := range got {
			r.Numbers["duplicates "+e.Name] += int64(n - 1)
		}
		r.Numbers["kept "+e.Name] = int64(len(got))
		r.Numbers["dead "+e.Name] = int64(len(dead[e.Name]))

		checkMissing(r, in, f, e, missingAt(in, f, e))

		for _, s := range f.due(e.Channel) {
			delete(got, s.Source+" "+s.ID)
		}
		for _, name := range sortedKeys(got) {
			source, id, _ := strings.Cut(name, " ")
			if f.mayBeGone(key{e.Channel, source, id}) {
				continue
			}
			r.fail("the destination of %s got %s, which is not stored", e.Name, name)
		}
	}

	return r
}

// missingAt returns the events that the emitter had to send, and that are neither at its destination nor dead letters.
func missingAt(in Input, f *facts, e EmitterInfo) (missing []history.Seen) {
	delivered := keptOnce(in)[e.Name]
	dead := deadBy(in)[e.Name]
	written := deadInFiles(in)

	for _, s := range f.due(e.Channel) {
		name := s.Source + " " + s.ID
		unlisted := in.Final.Truncated[e.Channel] || s.Position == ""
		isDead := dead[s.Position] || (unlisted && written[e.Name+" "+name])
		if owes(f, e, name) && !delivered[name] && !isDead {
			missing = append(missing, s)
		}
	}
	return missing
}

// owes reports whether the emitter certainly had to send the event.
func owes(f *facts, e EmitterInfo, event string) bool {
	v := f.fateOf(e.Channel, event)
	return (v == nil && e.Selections == nil) || e.first(v) == sends
}

// checkMissing allows as many missing events as the ledger admits to: the discarded and the lost ones, and the pending
// ones if the run did not wait for them.
func checkMissing(r *Result, in Input, f *facts, e EmitterInfo, missing []history.Seen) {
	row, found := rowOf(in, e)
	excused := min(int(row.Discarded), in.discarded(e.Name)+purgeable(in, f, e, missing))
	if e.Timing.ExpireAfter > 0 {
		excused = int(row.Discarded) // checkExpiry judges these.
	}
	if e.AtMostOnce {
		losable := slices.DeleteFunc(slices.Clone(missing), func(s history.Seen) bool { return !mayLose(in, f, e, s.Source+" "+s.ID) })
		excused += min(int(row.Lost), len(losable))
	}

	switch n := len(missing) - excused; {
	case n <= 0:
	case in.Expect.Quiet:
		for _, s := range missing {
			r.fail("%s %s at %s is neither at the destination of %s nor a dead letter", s.Source, s.ID, s.Position, e.Name)
		}
	case found && uint64(n) > row.Pending:
		r.fail("%d events are neither at the destination of %s nor dead letters, and it has only %d pending", n, e.Name, row.Pending)
	default:
		r.unknown("%d deliveries of %s were not yet resolved at the end", n, e.Name)
	}
}

// rowOf returns the emitter's ledger row with the most pending events on any node. Ledgers are read before the
// destinations' logs, so it bounds the deliveries missing there.
func rowOf(in Input, e EmitterInfo) (most client.LedgerRow, found bool) {
	for _, ledgers := range in.Final.Ledgers {
		for _, row := range ledgers[e.Channel].Emitters {
			if row.Emitter == e.Name && row.Pending >= most.Pending {
				most, found = row, true
			}
		}
	}
	return most, found
}

// changed fails the check if a delivered or dead-lettered event differs from the one written.
func changed(r *Result, f *facts, in Input, emitter, event, sum, where string) {
	e, _ := in.emitter(emitter)
	if v := f.fateOf(e.Channel, event); v != nil && sum != "" && v.sum != "" && v.sum != sum {
		r.Numbers["changed"]++
		r.fail("changed: the data of %s at %s is not what was sent", event, where)
	}
}

// eventOfBatch matches the batch id of a request with one event of a split batch, and captures the id of that batch.
var eventOfBatch = regexp.MustCompile(`^([0-9a-f]{32})-[0-9]+$`)

// splitEvents returns the members of the batches that were sent event by event after a change to batch.events: 1. They are
// an exception to P6. The keys are emitter + event.
func splitEvents(in Input) map[string]bool {
	split := map[string]bool{} // emitter + batch
	for _, a := range in.Attempts {
		e, _ := in.emitter(a.Emitter)
		if match := eventOfBatch.FindStringSubmatch(a.Batch); match != nil && e.SplitsBatches {
			split[a.Emitter+" "+a.Batch] = true
			split[a.Emitter+" "+match[1]] = true
		}
	}

	events := map[string]bool{}
	for _, a := range in.Attempts {
		if split[a.Emitter+" "+a.Batch] {
			for _, event := range a.Events {
				events[a.Emitter+" "+event] = true
			}
		}
	}
	return events
}

// checkIDs verifies that every retry carries the same batch id and webhook id, and the same members in the same order (I6).
// A retry may omit members that have since been resolved, but may never add or reorder any.
func checkIDs(in Input, f *facts) *Result {
	r := newResult("ids")
	batchOf := map[string]string{}    // emitter + event -> batch
	members := map[string][]string{}  // emitter + batch -> events
	webhookIDs := map[string]string{} // emitter + batch -> webhook id
	split := splitEvents(in)

	for _, a := range in.Attempts {
		e, _ := in.emitter(a.Emitter)
		if e.Joins {
			continue // it sees only the id of the first batch
		}
		if a.Batch == "" || a.WebhookID == "" {
			r.fail("an attempt of %s for %v carries no compaction id or no webhook id", a.Emitter, a.Events)
			continue
		}

		name := a.Emitter + " " + a.Batch
		if was, ok := webhookIDs[name]; ok && was != a.WebhookID && len(members[name]) == len(a.Events) {
			r.fail("compaction %s of %s came with webhook id %s and then %s", a.Batch, a.Emitter, was, a.WebhookID)
		}
		webhookIDs[name] = a.WebhookID

		for _, event := range a.Events {
			if in.mayBeCopy(a) {
				break
			}
			mayChangeBatch := mayBePoison(f, e, event) || split[a.Emitter+" "+event]
			if was, ok := batchOf[a.Emitter+" "+event]; ok && was != a.Batch && !mayChangeBatch {
				r.fail("%s came to %s in compaction %s and then in %s", event, a.Emitter, was, a.Batch)
			}
			batchOf[a.Emitter+" "+event] = a.Batch
		}

		was, ok := members[name]
		if !ok {
			members[name] = a.Events
			continue
		}
		if !subsequence(a.Events, was) && !subsequence(was, a.Events) {
			r.fail("compaction %s of %s had members %v and then %v", a.Batch, a.Emitter, was, a.Events)
		}
		if len(a.Events) > len(was) {
			members[name] = a.Events
		}
	}

	r.Numbers["compactions"] = int64(len(members))
	r.Numbers["attempts"] = int64(len(in.Attempts))
	return r.compared(len(in.Attempts), false, "")
}

// subsequence reports whether a is a subsequence of b.
func subsequence(a, b []string) bool {
	for _, x := range a {
		i := slices.Index(b, x)
		if i < 0 {
			return false
		}
		b = b[i+1:]
	}
	return true
}

// disksLost returns the hosts whose data volumes were replaced. They have lost their delivered files and their Raft terms.
func disksLost(in Input) map[string]bool {
	lost := map[string]bool{}
	for _, f := range in.Faults {
		if (f.Kind == "lost-disk" || f.Kind == "replace-all" || f.Kind == "restore") && f.Phase == history.Begin {
			for _, host := range f.Targets {
				lost[host] = true
			}
		}
	}
	return lost
}

// checkFiles verifies that a file emitter's files, merged by name across all nodes, contain each stored event exactly once.
// Files with the same name must be identical.
func checkFiles(in Input, f *facts) *Result {
	r := newResult("files")
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}

	// The simulator keeps the files on a separate disk, which is never lost.
	lost := len(disksLost(in)) > 0 && !in.Expect.Swarm

	events := 0
	for _, e := range in.Emitters {
		if e.Kind != "file" || len(f.final[e.Channel]) == 0 {
			continue
		}

		byName := map[string]FileOut{}
		for _, out := range in.Final.Files {
			if out.Emitter != e.Name {
				continue
			}
			if was, ok := byName[out.Name]; ok && was.Sum != out.Sum {
				r.fail("file %s has other bytes on %s than on %s", out.Name, out.Node, was.Node)
			}
			byName[out.Name] = out
		}

		fileOf := map[string]string{}
		for _, name := range sortedKeys(byName) {
			for i, event := range byName[name].Events {
				if i < len(byName[name].Sums) {
					changed(r, f, in, e.Name, event, byName[name].Sums[i], "file "+name)
				}
				if was, ok := fileOf[event]; ok {
					r.fail("%s stands in file %s and in file %s", event, was, name)
				}
				fileOf[event] = name
			}
		}
		r.Numbers["files"] = int64(len(byName))
		events += len(fileOf)

		var missing []history.Seen
		for _, s := range f.due(e.Channel) {
			name := s.Source + " " + s.ID
			if fileOf[name] == "" && in.Expect.Quiet && !lost && owes(f, e, name) && !e.AtMostOnce {
				missing = append(missing, s)
			}
			delete(fileOf, name)
		}
		row, _ := rowOf(in, e)
		if purged := min(int(row.Discarded), purgeable(in, f, e, missing)); len(missing) > purged {
			first := missing[0]
			r.fail("%s %s at %s is in no file of %s (%d missing, %d purged)", first.Source, first.ID, first.Position, e.Name, len(missing), purged)
		}

		for _, event := range sortedKeys(fileOf) {
			if source, id, _ := strings.Cut(event, " "); f.mayBeGone(key{e.Channel, source, id}) {
				continue
			}
			r.fail("file %s holds %s, which is not stored", fileOf[event], event)
		}
	}

	hasFileEmitter := slices.ContainsFunc(in.Emitters, func(e EmitterInfo) bool { return e.Kind == "file" })
	return r.compared(events, lost || !hasFileEmitter, "the workload has no file emitter, or its files went with a disk")
}
