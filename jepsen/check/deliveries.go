package check

import (
	"slices"
	"strings"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
)

// keptBy lists, per emitter, the events its destination kept, in the order it kept them.
func keptBy(attempts []destination.Attempt) map[string][]string {
	kept := map[string][]string{}
	for _, a := range attempts {
		if a.Kept {
			kept[a.Emitter] = append(kept[a.Emitter], a.Events...)
		}
	}
	return kept
}

// keptOnce is, per webhook emitter, which events its destination kept.
func keptOnce(in Input) map[string]map[string]bool {
	once, kept := map[string]map[string]bool{}, keptBy(in.Attempts)
	for _, e := range in.Emitters {
		if e.Kind != "webhook" {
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

// checkDeliveries: each stored event reached its destination or is a dead letter; a destination got nothing
// that is not stored. Repeats are allowed by at-least-once; they are counted.
func checkDeliveries(in Input, f *facts) *Result {
	r := newResult("deliveries")
	kept, dead, written := keptBy(in.Attempts), deadBy(in), deadInFiles(in)
	for _, a := range in.Attempts {
		for i, event := range a.Events {
			if i < len(a.Sums) {
				changed(r, f, in, a.Emitter, event, a.Sums[i], "the destination of "+a.Emitter)
			}
		}
	}
	for _, e := range in.Emitters {
		if e.Kind != "webhook" || len(f.final[e.Channel]) == 0 {
			continue
		}
		got := map[string]int{}
		for _, event := range kept[e.Name] {
			got[event]++
		}
		for _, n := range got {
			r.Numbers["repeats "+e.Name] += int64(n - 1)
		}
		r.Numbers["kept "+e.Name] = int64(len(got))
		r.Numbers["dead "+e.Name] = int64(len(dead[e.Name]))
		missing := 0
		for _, s := range f.due(e.Channel) {
			name := s.Source + " " + s.ID
			if got[name] == 0 && !dead[e.Name][s.Position] && !(in.Final.Truncated[e.Channel] && written[e.Name+" "+name]) {
				missing++
				if in.Expect.Quiet {
					r.fail("%s at %s is neither at the destination of %s nor a dead letter", name, s.Position, e.Name)
				}
			}
			delete(got, name)
		}
		switch pending, told := pendingOf(in, e); {
		case missing == 0 || in.Expect.Quiet:
		case told && uint64(missing) > pending:
			r.fail("%d events are neither at the destination of %s nor dead letters, and it has only %d pending", missing, e.Name, pending)
		default:
			r.unknown("%d deliveries of %s were not yet resolved at the end", missing, e.Name)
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

// pendingOf returns the highest pending count in any node's ledger. Ledgers are read before the destinations'
// logs, so it bounds the deliveries missing there.
func pendingOf(in Input, e EmitterInfo) (most uint64, told bool) {
	for _, ledgers := range in.Final.Ledgers {
		for _, row := range ledgers[e.Channel].Emitters {
			if row.Emitter == e.Name {
				most, told = max(most, row.Pending), true
			}
		}
	}
	return most, told
}

// changed fails the check if a delivered or dead-lettered event differs from the one written.
func changed(r *Result, f *facts, in Input, emitter, event, sum, where string) {
	i := slices.IndexFunc(in.Emitters, func(e EmitterInfo) bool { return e.Name == emitter })
	if i < 0 || sum == "" {
		return
	}
	source, id, _ := strings.Cut(event, " ")
	if e := f.fates[key{in.Emitters[i].Channel, source, id}]; e != nil && e.sum != "" && e.sum != sum {
		r.Numbers["changed"]++
		r.fail("changed: the data of %s at %s is not what was sent", event, where)
	}
}

// checkKeyOrder: at an emitter of an ordered channel, the first arrivals of each key come in log order. (The
// harness's writers use one key each and number their events.) A repeat of an earlier event is no violation.
func checkKeyOrder(in Input, _ *facts) *Result {
	r := newResult("order per key")
	ordered, keys := false, 0
	kept := keptBy(in.Attempts)
	for _, e := range in.Emitters {
		if e.Kind != "webhook" || !e.Ordered {
			continue
		}
		ordered = true
		seen, last := map[string]bool{}, map[string]uint64{}
		for _, event := range kept[e.Name] {
			source, id, _ := strings.Cut(event, " ")
			n, ok := number(id)
			if !ok || seen[event] {
				continue
			}
			seen[event] = true
			if n < last[source] {
				r.fail("%s got %s of %s first after number %d", e.Name, id, source, last[source])
			}
			last[source] = max(last[source], n)
		}
		r.Numbers["keys "+e.Name] = int64(len(last))
		keys += len(last)
	}
	return r.compared(keys, !ordered, "no channel of the workload is ordered")
}

// checkIDs: on every repeat a delivery carries the same batch id and webhook id, and a batch has
// the same members in the same order (I6). A repeat may leave out members that were resolved meanwhile, never
// add or reorder one.
func checkIDs(in Input, _ *facts) *Result {
	r := newResult("ids")
	batchOf := map[string]string{}    // emitter + event -> batch
	members := map[string][]string{}  // emitter + batch -> events
	webhookIDs := map[string]string{} // emitter + batch -> webhook id
	for _, a := range in.Attempts {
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
			if was, ok := batchOf[a.Emitter+" "+event]; ok && was != a.Batch {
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

// disksLost returns the hosts whose data volumes were replaced: the files delivered to them, and the terms
// they knew, are gone with those.
func disksLost(in Input) map[string]bool {
	lost := map[string]bool{}
	for _, f := range in.Faults {
		if (f.Kind == "lost-disk" || f.Kind == "replace-all") && f.Phase == history.Begin {
			for _, host := range f.Targets {
				lost[host] = true
			}
		}
	}
	return lost
}

// checkFiles: a file emitter's files, united by name over all nodes, hold each stored event exactly once; the
// same name has the same bytes wherever it lies.
func checkFiles(in Input, f *facts) *Result {
	r := newResult("files")
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}
	lost, events := len(disksLost(in)) > 0, 0
	for _, e := range in.Emitters {
		if e.Kind != "file" || len(f.final[e.Channel]) == 0 {
			continue
		}
		byName := map[string]FileOut{}
		for _, out := range in.Final.Files {
			if was, ok := byName[out.Name]; ok && was.Sum != out.Sum {
				r.fail("file %s has other bytes on %s than on %s", out.Name, out.Node, was.Node)
			}
			byName[out.Name] = out
		}
		in1 := map[string]string{}
		for _, name := range sortedKeys(byName) {
			for i, event := range byName[name].Events {
				if i < len(byName[name].Sums) {
					changed(r, f, in, e.Name, event, byName[name].Sums[i], "file "+name)
				}
				if was, ok := in1[event]; ok {
					r.fail("%s stands in file %s and in file %s", event, was, name)
				}
				in1[event] = name
			}
		}
		r.Numbers["files"] = int64(len(byName))
		events += len(in1)
		for _, s := range f.due(e.Channel) {
			name := s.Source + " " + s.ID
			if in1[name] == "" && in.Expect.Quiet && !lost {
				r.fail("%s at %s is in no file of %s", name, s.Position, e.Name)
			}
			delete(in1, name)
		}
		for _, event := range sortedKeys(in1) {
			if source, id, _ := strings.Cut(event, " "); f.mayBeGone(key{e.Channel, source, id}) {
				continue
			}
			r.fail("file %s holds %s, which is not stored", in1[event], event)
		}
	}
	has := slices.ContainsFunc(in.Emitters, func(e EmitterInfo) bool { return e.Kind == "file" })
	return r.compared(events, lost || !has, "the workload has no file emitter, or its files went with a disk")
}
