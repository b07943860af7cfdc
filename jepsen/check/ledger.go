package check

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// checkLedger verifies that every node accounts for all accepted events, with a balanced ledger row for each emitter. The
// counts must match the stored events and the listed dead letters. Events are lost, filtered or discarded only for a
// reason, and none is pending after the time for deliveries.
func checkLedger(in Input, f *facts) *Result {
	r := newResult("ledger")
	if len(in.Final.Ledgers) == 0 {
		r.unknown("no ledger was read")
		return r
	}

	for _, channel := range in.Expect.Channels {
		checkEveryRow(r, in, channel)
	}

	dead, kept := deadBy(in), keptOnce(in)
	rows := 0
	for _, node := range sortedKeys(in.Final.Ledgers) {
		for _, channel := range sortedKeys(in.Final.Ledgers[node]) {
			l := in.Final.Ledgers[node][channel]
			least, most := f.counted(channel)
			whole := len(f.final[channel]) > 0
			if whole && (l.Accepted < least || l.Accepted > most) {
				r.fail("%s says %d accepted on channel %s, %d are stored%s", node, l.Accepted, channel, least, andMaybe(most-least))
			}

			for _, row := range l.Emitters {
				rows++
				e, _ := in.emitter(row.Emitter)
				checkRow(r, in, node, channel, row, uint64(len(dead[row.Emitter])))
				checkReasons(r, in, f, node+": "+channel+"/"+row.Emitter, e, row)
				if events, webhook := kept[row.Emitter]; webhook && row.Delivered > uint64(len(events)) {
					r.fail("%s says %d delivered for %s/%s, whose destination kept %d", node, row.Delivered, channel, row.Emitter, len(events))
				}
				if whole && ((row.Accepted < least && !e.Passing) || row.Accepted > most) {
					r.fail("%s says %d accepted for %s/%s, which starts at the earliest; %d are stored%s", node, row.Accepted, channel, row.Emitter, least, andMaybe(most-least))
				}
			}
		}
	}

	// If there were no rows to check, a pass becomes UNKNOWN.
	return r.compared(rows, false, "")
}

// checkEveryRow verifies that each node reports a ledger row for each emitter.
func checkEveryRow(r *Result, in Input, channel string) {
	nodesRead := 0
	for _, node := range sortedKeys(in.Final.Ledgers) {
		l, ok := in.Final.Ledgers[node][channel]
		if !ok {
			continue
		}

		nodesRead++
		for _, e := range in.Emitters {
			if e.Channel == channel && !slices.ContainsFunc(l.Emitters, func(row client.LedgerRow) bool { return row.Emitter == e.Name }) {
				r.fail("%s has no balance for %s/%s", node, channel, e.Name)
			}
		}
	}

	if nodesRead < max(1, in.Expect.MinFinalRead) {
		r.unknown("the ledger of channel %s was read on %d nodes", channel, nodesRead)
	}
}

func andMaybe(n uint64) string {
	if n == 0 {
		return ""
	}
	return fmt.Sprintf(" and up to %d may be gone", n)
}

// checkReasons verifies that the emitter had a reason for each event that it has not delivered.
func checkReasons(r *Result, in Input, f *facts, where string, e EmitterInfo, row client.LedgerRow) {
	if row.Lost > 0 && !e.AtMostOnce {
		r.fail("%s has %d lost deliveries on an at-least-once channel", where, row.Lost)
	}

	// A purge also discards the events that the filter has not reached yet.
	purged := min(row.Discarded, uint64(in.purged(e.Name)))
	if least, most := filteredBetween(in, f, e); row.Filtered+purged < least || row.Filtered > most {
		r.fail("%s has %d filtered deliveries, want %d to %d", where, row.Filtered, least, most)
	}
	if most := in.discarded(e.Name) + in.purged(e.Name); row.Discarded > uint64(most) && e.Timing.ExpireAfter == 0 {
		r.fail("%s has %d discarded deliveries, and operators discarded %d", where, row.Discarded, most)
	}
	if e.Name != "" && !e.GivesUp && row.Dead > 0 {
		r.fail("%s has %d dead deliveries, but never gives up", where, row.Dead)
	}

	hasReason := func(s history.Seen) bool { return mayBePoison(f, e, s.Source+" "+s.ID) }
	if e.Name != "" && row.Poison > 0 && !f.trimmed && !slices.ContainsFunc(f.due(e.Channel), hasReason) {
		r.fail("%s has %d poison deliveries, but no event gave a reason", where, row.Poison)
	}
}

// checkRow verifies that a ledger row balances, and that it agrees with the dead letters.
func checkRow(r *Result, in Input, node, channel string, row client.LedgerRow, dead uint64) {
	sum := row.Delivered + row.Filtered + row.Dead + row.Poison + row.Discarded + row.Lost + row.Pending
	if sum != row.Accepted {
		r.fail("%s: the ledger of %s/%s does not balance: accepted %d, states sum up to %d", node, channel, row.Emitter, row.Accepted, sum)
	}
	if in.Expect.Quiet && row.Pending > 0 {
		r.fail("%s: %d deliveries of %s/%s are still pending", node, row.Pending, channel, row.Emitter)
	}

	// If the listing was truncated, compare with the files. They may hold extra records, whose outcome was never committed
	// because of a crash.
	if in.Final.Truncated[channel] {
		var inFiles uint64
		known := deadInFiles(in)
		maps.Copy(known, deliveredLate(in))
		for name := range known {
			if strings.HasPrefix(name, row.Emitter+" ") {
				inFiles++
			}
		}
		if !in.Expect.Reachable && row.Dead+row.Poison > inFiles {
			r.fail("%s: the ledger of %s/%s says %d dead and poison, the dead-letter files hold %d", node, channel, row.Emitter, row.Dead+row.Poison, inFiles)
		}
	} else if _, listed := in.Final.DeadLetters[channel]; listed && row.Dead+row.Poison != dead {
		r.fail("%s: the ledger of %s/%s says %d dead and poison, %d are listed", node, channel, row.Emitter, row.Dead+row.Poison, dead)
	}

	r.Numbers["delivered "+row.Emitter] = int64(row.Delivered)
	r.Numbers["dead "+row.Emitter] = int64(row.Dead)
}

// deadInFiles returns the intact records in the dead-letter files of all nodes, by emitter and event.
func deadInFiles(in Input) map[string]bool {
	found := map[string]bool{}
	for _, d := range in.Final.DeadRecords {
		if !d.Torn {
			found[d.Emitter+" "+d.Event] = true
		}
	}
	return found
}

// deliveredLate returns the deliveries that may have been committed after the dead letters were listed, by emitter
// and event. Scheduled replays go on until the final power cut, and remove the records of the letters they deliver.
func deliveredLate(in Input) map[string]bool {
	late := map[string]bool{}
	for _, a := range in.Attempts {
		if in.Final.ListedAt == 0 || a.Status != http.StatusOK || a.At < in.Final.ListedAt-skew {
			continue
		}
		for _, event := range a.Events {
			late[a.Emitter+" "+event] = true
		}
	}
	return late
}

// checkDeadLetters verifies that each listed dead letter is in some node's files, and that the destination
// saw its failed attempts.
func checkDeadLetters(in Input, f *facts) *Result {
	r := newResult("dead letters")
	if in.Expect.Reachable {
		return r.leaveOut(outOfReach)
	}

	inFiles, late := deadInFiles(in), deliveredLate(in)
	records := map[string]bool{}
	for _, d := range in.Final.DeadRecords {
		if !d.Torn {
			records[d.ID+" "+d.Event] = true
			checkGivenUp(r, in, f, d.Emitter, d.Event, "record "+d.ID+" on "+d.Node)
			changed(r, f, in, d.Emitter, d.Event, d.Sum, "the dead-letter file "+d.File+" of "+d.Node)
		}
	}

	for _, channel := range sortedKeys(in.Final.DeadLetters) {
		eventAt := map[string]string{}
		for _, s := range f.due(channel) {
			eventAt[s.Position] = s.Source + " " + s.ID
		}

		ids := map[string]bool{}
		for _, d := range in.Final.DeadLetters[channel] {
			r.Numbers["listed"]++
			if ids[d.ID] {
				r.fail("dead letter id %s is listed twice", d.ID)
			}
			ids[d.ID] = true

			event, ok := eventAt[d.Position]
			if !ok {
				if _, unplaced := eventAt[""]; len(eventAt) > 0 && !unplaced {
					r.fail("dead letter %s of %s is at %s, where nothing is stored", d.ID, d.Emitter, d.Position)
				}
				continue
			}

			if late[d.Emitter+" "+event] {
				r.Numbers["replayed after the listing"]++
			} else if !inFiles[d.Emitter+" "+event] {
				r.fail("dead letter %s of %s (%s) is in no dead-letter file of any node", d.ID, d.Emitter, event)
				checkGivenUp(r, in, f, d.Emitter, event, "listed as "+d.ID)
			} else if !records[d.ID+" "+event] {
				r.fail("dead letter %s of %s (%s) stands in the files under another id", d.ID, d.Emitter, event)
			}
		}
	}

	r.Numbers["in files"] = int64(len(inFiles))
	return r
}
