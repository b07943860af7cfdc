package check

import (
	"slices"
	"time"

	"penstock/jepsen/history"
)

// sparesFollowers lists the faults that give a leader no reason to leave a running follower without entries. All other faults
// of nodes are an excuse while they last.
var sparesFollowers = []string{"kill", "power", "restart", "transfer", "demote", "fsync-slow", "clocks"}

// checkFollowers verifies that a running node which lacks committed entries gets some of them while the leader stays the same.
// Any later election would feed the node again, so the state at the end of a run can't show this.
//
// It asks for growth and not for a small lag, because a slow disk or a paced join may rightly keep a node behind.
func checkFollowers(in Input, _ *facts) *Result {
	r := newResult("followers")
	if in.Expect.FeedNanos == 0 {
		return r.leaveOut("the run states no time in which a follower must get entries")
	}

	excuses := starvingSpans(in)
	var leader history.Observation
	stuck := map[string]history.Observation{} // by node: when it was first seen behind this leader, with its present log

	for _, o := range in.Observations {
		// A leader counts while it is seen as one. After that, even a lower term may follow, because a restore reuses terms.
		leads := o.T-leader.T < int64(2*time.Second)
		if o.State == "leader" && (o.Term >= leader.Term || !leads) {
			if o.Term != leader.Term {
				clear(stuck)
			}
			leader = o
			continue
		}

		if !o.Up || !leads || o.Last >= leader.Commit || overlaps(excuses, o.T, o.T) {
			delete(stuck, o.Node)
			continue
		}

		r.Numbers["seen behind"]++
		since, known := stuck[o.Node]
		if !known || since.Last != o.Last {
			stuck[o.Node] = o
		} else if o.T-since.T > in.Expect.FeedNanos {
			r.fail("the log of %s ended at %d from %v to %v, although %s led term %d all that time and had committed %d",
				o.Node, o.Last, round(since.T), round(o.T), leader.Node, leader.Term, leader.Commit)
			delete(stuck, o.Node)
		}
	}

	return r.compared(int(r.Numbers["seen behind"]), true, "no follower was seen behind its leader")
}

// starvingSpans returns the times in which a fault may keep entries from a running node.
func starvingSpans(in Input) []span {
	in.Faults = slices.DeleteFunc(slices.Clone(in.Faults), func(f history.Fault) bool { return slices.Contains(sparesFollowers, f.Kind) })
	spans := faultSpans(in, "")
	for i := range spans {
		spans[i].to -= recovery
	}
	return spans
}
