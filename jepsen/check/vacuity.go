package check

import (
	"fmt"
	"slices"

	"penstock/jepsen/history"
)

// activations counts started and confirmed faults by kind. Skipped ones do not count, and a violation counts
// as confirmation. A record without an id, such as a chaos-mode kill, is its own activation.
func activations(faults []history.Fault) (begun, confirmed map[string]int) {
	type act struct {
		kind string
		id   int
	}
	phases := map[act]map[string]bool{}
	confirmed, begun = map[string]int{}, map[string]int{}

	for _, f := range faults {
		if f.ID == 0 {
			if f.Phase == history.Confirmed {
				confirmed[f.Kind]++
			}
			continue
		}

		k := act{f.Kind, f.ID}
		if phases[k] == nil {
			phases[k] = map[string]bool{}
		}
		phases[k][f.Phase] = true
	}

	for k, seen := range phases {
		if seen[history.Begin] && !seen[history.Skipped] {
			begun[k.kind]++
		}
		if seen[history.Confirmed] || seen[history.Violation] {
			confirmed[k.kind]++
		}
	}

	return begun, confirmed
}

const vacuityName = "enough happened"

// minSpread is the number of tenths of the run that must contain an acknowledgement. Faults that stop all writes last for
// at most half of the run.
const minSpread = 5

// outlastWriters are the operations that go on after the writers have been stopped. A queue's workers go on until it is
// empty, and a move task with a low rate can make that longer than the run.
var outlastWriters = []string{
	history.FinalTail, history.FinalOffset,
	history.Enqueue, history.Receive, history.Acknowledge, history.ChangeLease, history.ReplayTo,
}

// spread counts the tenths of the run, from the first write to the last operation that ends with the writers, in which
// events were acknowledged for the first time.
func spread(f *facts) int {
	var from, to int64
	for _, op := range f.ops {
		beginsWrite := op.Type == history.Invoke && (op.F == history.Write || op.F == history.WriteOffset)
		if beginsWrite && (from == 0 || op.T < from) {
			from = op.T
		}
		if !slices.Contains(outlastWriters, op.F) {
			to = max(to, op.T)
		}
	}

	var tenths [10]bool
	for _, e := range f.fates {
		if e.ok > 0 && to > from {
			tenths[min(9, max(0, (e.ackedAt-from)*10/(to-from)))] = true
		}
	}

	n := 0
	for _, t := range tenths {
		if t {
			n++
		}
	}
	return n
}

// checkVacuity makes a run with too little activity INVALID.
func checkVacuity(in Input, f *facts) *Result {
	r := newResult(vacuityName)
	acks := 0
	for _, e := range f.fates {
		if e.ok > 0 {
			acks++
		}
	}

	if parts := spread(f); acks >= 10 && parts < minSpread {
		r.fail("events were acknowledged in %d of 10 parts of the run, want %d: the writers stood still", parts, minSpread)
	}

	begun, confirmed := activations(in.Faults)
	total := 0
	for _, n := range confirmed {
		total += n
	}

	r.Numbers["acked events"] = int64(acks)
	r.Numbers["confirmed faults"] = int64(total)

	if acks < max(1, in.Expect.MinAcks) {
		r.fail("%d events were acknowledged, want at least %d", acks, max(1, in.Expect.MinAcks))
	}
	if in.Expect.Scenarios == 0 || len(in.Expect.Kinds) == 0 {
		r.fail("no fault was planned")
	}
	if total < max(1, in.Expect.MinFaults) {
		r.fail("%d faults were confirmed, want at least %d", total, max(1, in.Expect.MinFaults))
	}

	for _, kind := range in.Expect.Kinds {
		r.Numbers["confirmed "+kind] = int64(confirmed[kind])
		if confirmed[kind] == 0 {
			r.fail("fault kind %s was asked for and never confirmed", kind)
		}
		if 2*confirmed[kind] < begun[kind] {
			r.fail("fault kind %s: %d of %d activations were confirmed, want half", kind, confirmed[kind], begun[kind])
		}
	}

	if len(in.Expect.Channels) == 0 {
		r.fail("no channel had writers")
	}
	for _, channel := range in.Expect.Channels {
		if len(f.stored(channel)) == 0 { // where resolved events may go, what readers saw before counts too
			r.fail("channel %s: %s", channel, fmt.Sprintf("nothing was read at the end on any of %d nodes", len(f.final[channel])))
		}
	}

	return r
}
