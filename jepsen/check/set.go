package check

import (
	"slices"

	"penstock/jepsen/history"
)

// checkSet verifies that every node has each acknowledged event exactly once and unchanged, and no event that
// was never sent or was rejected. Events with an unknown outcome may be present ("recovered") or absent.
func checkSet(in Input, f *facts) *Result {
	r := newResult("set")
	for _, channel := range in.Expect.Channels {
		nodes := f.final[channel]
		if len(nodes) < max(1, in.Expect.MinFinalRead) {
			r.unknown("channel %s was read whole on %d nodes", channel, len(nodes))
		}
		for _, node := range sortedKeys(nodes) {
			checkSetOn(r, f, channel, node, nodes[node])
		}

		// In a swarm run, emitters may filter or lose events, so the ledger check covers this instead.
		if f.trimmed && !in.Expect.Swarm {
			checkKeptSomewhere(r, in, f, channel)
		}
	}

	for _, p := range f.pairs {
		if p.invoke == nil || p.complete == nil {
			continue
		}

		// One id is one event in this harness, with the same bytes each time, so no conflict is legitimate.
		if p.complete.Problem == "reused-id" {
			r.Numbers["conflicts"]++
			r.fail("conflict: a request of %s was rejected for reusing its ids", p.invoke.Client)
		}

		if p.complete.Type != history.OK {
			continue
		}
		for _, a := range p.complete.Acks {
			if a.Conflict {
				r.Numbers["conflicts"]++
				r.fail("conflict: %s of %s was reported as stored with other content, at %s", a.ID, p.invoke.Client, ackPosition(a))
			}
		}
	}

	for _, e := range f.fates {
		r.Numbers["attempted"]++
		if e.ok > 0 {
			r.Numbers["acked"]++
		}
	}

	return r
}

func checkSetOn(r *Result, f *facts, channel, node string, seen []history.Seen) {
	present := map[key]history.Seen{}
	var first, last string
	for _, s := range seen {
		k := key{channel, s.Source, s.ID}
		if before, again := present[k]; again {
			r.Numbers["duplicated"]++
			r.fail("duplicated: %s %s on %s at %s and %s", s.Source, s.ID, node, before.Position, s.Position)
		}
		present[k] = s

		if first == "" || comparePositions(s.Position, first) < 0 {
			first = s.Position
		}
		if last == "" || comparePositions(s.Position, last) > 0 {
			last = s.Position
		}
		checkExpected(r, f, k, s, node)
	}

	var lost []key
	for k, e := range f.fates {
		if k.channel == channel && e.ok > 0 && !f.mayBeGone(k) {
			if _, ok := present[k]; !ok {
				lost = append(lost, k)
			}
		}
	}
	slices.SortFunc(lost, func(a, b key) int { return comparePositions(f.fates[a].position, f.fates[b].position) })

	for _, k := range lost {
		position := f.fates[k].position
		where := "middle"
		switch {
		case first == "" || comparePositions(position, first) < 0:
			where = "prefix"
		case comparePositions(position, last) > 0:
			where = "postfix"
		}

		r.Numbers["lost "+where]++
		r.fail("lost (%s): %s %s acked at %s is not on %s", where, k.source, k.id, position, node)
	}
}

// checkKeptSomewhere covers runs in which resolved events may be deleted. Each acknowledged event must have been read from
// a node, delivered, or made a dead letter.
func checkKeptSomewhere(r *Result, in Input, f *facts, channel string) {
	there, dead := map[string]bool{}, map[string]bool{}
	for _, s := range f.stored(channel) {
		there[s.Source+" "+s.ID] = true
	}

	kept, listed := keptBy(in.Attempts), deadBy(in)
	for _, e := range in.Emitters {
		if e.Channel != channel {
			continue
		}
		for _, event := range kept[e.Name] {
			there[event] = true
		}
		for position := range listed[e.Name] {
			dead[position] = true
		}
		for _, d := range in.Final.DeadRecords {
			if d.Emitter == e.Name && !d.Torn {
				there[d.Event] = true
			}
		}
	}

	for k, e := range f.fates {
		if k.channel == channel && e.ok > 0 && !there[k.source+" "+k.id] && !dead[e.position] {
			r.Numbers["lost"]++
			r.fail("lost: %s %s acked at %s was never shown nor delivered", k.source, k.id, e.position)
		}
	}
}

func checkExpected(r *Result, f *facts, k key, s history.Seen, node string) {
	e := f.fates[k]
	switch {
	case e == nil && f.holes: // its invocation may be in the truncated part
		r.Numbers["of histories that were cut short"]++
	case e == nil:
		r.Numbers["unexpected"]++
		r.fail("unexpected: %s %s on %s at %s was never sent", k.source, k.id, node, s.Position)
	case e.ok+e.info+e.open == 0:
		r.Numbers["denied"]++
		r.fail("unexpected: %s %s on %s at %s, but every attempt was reported as certainly not committed", k.source, k.id, node, s.Position)
	case e.ok == 0:
		r.Numbers["recovered"]++
	}

	if e != nil && e.sum != "" && e.sum != s.Sum {
		r.Numbers["changed"]++
		r.fail("changed: the data of %s %s on %s at %s is not what was sent", k.source, k.id, node, s.Position)
	}
}

// checkPositions verifies that an event has the same position everywhere (I6), that events once read remain,
// and that each reader sees increasing positions without gaps.
func checkPositions(in Input, f *facts) *Result {
	r := newResult("positions")
	at := map[key]string{}
	holder := map[string]map[string]key{} // channel -> position -> event
	note := func(k key, position, where string) {
		if position == "" {
			r.fail("%s gives %s %s no position", where, k.source, k.id)
			return
		}

		if was, ok := at[k]; ok && was != position {
			r.fail("%s %s was at %s and is at %s (%s)", k.source, k.id, was, position, where)
		}
		at[k] = position

		if holder[k.channel] == nil {
			holder[k.channel] = map[string]key{}
		}
		if other, ok := holder[k.channel][position]; ok && other != k {
			r.fail("position %s holds %s and %s (%s)", position, other.id, k.id, where)
		}
		holder[k.channel][position] = k
	}

	for _, p := range f.pairs {
		if p.invoke == nil || p.complete == nil || p.complete.Type != history.OK || p.invoke.F == history.Resend {
			continue // an id that is resent after its window rightly gets a new position
		}
		for i, a := range p.complete.Acks {
			if i < len(p.invoke.IDs) && a.ID != "" && a.ID != p.invoke.IDs[i] {
				r.fail("the response to %s names %s in its place", p.invoke.IDs[i], a.ID)
			}
			if i < len(p.invoke.IDs) {
				note(key{p.invoke.Channel, "/jepsen/" + p.invoke.Client, p.invoke.IDs[i]}, ackPosition(a), "response of "+p.invoke.Node)
			}
		}
	}

	for _, channel := range in.Expect.Channels {
		for _, node := range sortedKeys(f.final[channel]) {
			checkIncreasing(r, channel, node, f.final[channel][node])
			for _, s := range f.final[channel][node] {
				note(key{channel, s.Source, s.ID}, s.Position, "final read of "+node)
			}
		}

		finals := f.shown(channel)
		for _, reader := range sortedKeys(f.live[channel]) {
			checkIncreasing(r, channel, reader, f.live[channel][reader])
			for _, s := range f.live[channel][reader] {
				note(key{channel, s.Source, s.ID}, s.Position, "tail by "+reader)
				index, _ := splitPosition(s.Position)
				still, there := finals[s.Position]
				switch {
				case len(f.final[channel]) == 0 || index < f.horizon:
				case !there:
					r.fail("%s %s at %s was shown to %s as committed and is gone", s.Source, s.ID, s.Position, reader)
				case s != still:
					r.fail("%s %s at %s was shown to %s otherwise than at the end", s.Source, s.ID, s.Position, reader)
				}
			}
			checkNoneSkipped(r, f, channel, reader, finals)
		}
	}

	r.Numbers["events"] = int64(len(at))
	return r
}

// checkNoneSkipped fails the check if a reader's pages skipped an event.
func checkNoneSkipped(r *Result, f *facts, channel, reader string, finals map[string]history.Seen) {
	last := ""
	seen := map[string]bool{}
	for _, s := range f.live[channel][reader] {
		seen[s.Position] = true
		last = s.Position
	}

	for _, position := range sortedKeys(finals) {
		if index, _ := splitPosition(position); index >= f.horizon && !seen[position] && comparePositions(position, last) < 0 {
			r.fail("%s at %s of channel %s was not shown to %s, which was shown %s", finals[position].ID, position, channel, reader, last)
		}
	}
}

func checkIncreasing(r *Result, channel, who string, seen []history.Seen) {
	for i := 1; i < len(seen); i++ {
		if comparePositions(seen[i-1].Position, seen[i].Position) >= 0 {
			r.fail("%s of %s: %s is shown after %s", who, channel, seen[i].Position, seen[i-1].Position)
		}
	}
}

// checkDivergence verifies that all nodes return the same events at the same positions, starting at the position from which
// all of them still have every event.
func checkDivergence(in Input, f *facts) *Result {
	r := newResult("divergence")
	if in.Expect.Bucket {
		return r.leaveOut("only the active node serves reads")
	}
	if in.Expect.Swarm && in.Expect.MinFinalRead == 1 {
		return r.leaveOut("the cluster has one node")
	}

	compared := 0
	for _, channel := range in.Expect.Channels {
		final := f.unbrokenFinal(channel)
		nodes := sortedKeys(final)
		if len(nodes) < 2 {
			r.unknown("channel %s was read whole on %d nodes", channel, len(nodes))
			continue
		}

		// The last events may have been deleted between two reads.
		if f.trimmed {
			nodes = slices.DeleteFunc(nodes, func(n string) bool { return len(final[n]) == 0 })
			if len(nodes) < 2 {
				continue
			}
		}

		start := ""
		for _, n := range nodes {
			if seen := final[n]; len(seen) > 0 && (start == "" || comparePositions(seen[0].Position, start) > 0) {
				start = seen[0].Position
			}
		}

		// A node that returns 410 for old indexes shortens the comparison, so record how much was compared.
		reference := from(final[nodes[0]], start)
		r.Numbers["compared "+channel] = int64(len(reference))
		compared += len(reference)

		for _, n := range nodes[1:] {
			other := from(final[n], start)
			if i, ok := firstDifference(reference, other); ok {
				r.fail("channel %s: %s and %s differ at event %d: %s", channel, nodes[0], n, i, describe(reference, other, i))
			}
		}
	}

	return r.compared(compared, f.trimmed, "all that was resolved was gone when it was read")
}

func from(seen []history.Seen, position string) []history.Seen {
	i := slices.IndexFunc(seen, func(s history.Seen) bool { return comparePositions(s.Position, position) >= 0 })
	if i < 0 {
		return nil
	}
	return seen[i:]
}

func firstDifference(a, b []history.Seen) (int, bool) {
	for i := range max(len(a), len(b)) {
		if i >= len(a) || i >= len(b) || a[i] != b[i] {
			return i, true
		}
	}
	return 0, false
}

func describe(a, b []history.Seen, i int) string {
	one := func(s []history.Seen) string {
		if i >= len(s) {
			return "nothing"
		}
		return s[i].ID + " at " + s[i].Position
	}
	return one(a) + " against " + one(b)
}

// checkWriterOrder verifies that each writer's events are in the log in the order written, which must hold because a writer
// has only one request in flight.
func checkWriterOrder(in Input, f *facts) *Result {
	r := newResult("writer order")
	for _, channel := range in.Expect.Channels {
		last := map[string]uint64{}
		for _, s := range f.stored(channel) {
			n, ok := number(s.ID)
			if !ok {
				continue
			}

			stream := s.Source + " " + s.ID[:len(s.ID)-len(digits(s.ID))]
			if n <= last[stream] {
				r.fail("channel %s: %s stands after number %d of the same writer", channel, s.ID, last[stream])
			}
			last[stream] = n
		}
	}
	return r
}

func digits(s string) string {
	i := len(s)
	for i > 0 && s[i-1] >= '0' && s[i-1] <= '9' {
		i--
	}
	return s[i:]
}
