package check

import (
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// inTransit is how long a destination may take to record a request that a node has already begun.
const inTransit = int64(1e9)

// checkOneActiveNode verifies that two processes on one bucket never both acknowledge or deliver.
func checkOneActiveNode(in Input, f *facts) *Result {
	r := newResult("one active node")
	log := in.Logs["bucket"]
	if log == nil || log.Problem != "" {
		r.unknown("the log in the bucket was not read")
		return r
	}

	r.Numbers["epochs"] = int64(len(log.ActiveNodes))
	oneAcknowledges(r, f, log.ActiveNodes)
	oneDelivers(r, in, log.ActiveNodes)

	// The check proves nothing without both acknowledgements and attempts, so a pass then becomes UNKNOWN.
	return r.compared(int(min(r.Numbers["acks"], r.Numbers["attempts"])), false, "")
}

// oneAcknowledges demands that a node acknowledges only entries of its own epochs. It must also reject each request
// that was sent after an acknowledgement in a later epoch.
func oneAcknowledges(r *Result, f *facts, activeNodes []oracle.ActiveNode) {
	firstAck, lastSent := map[uint64]int64{}, map[uint64]int64{} // by epoch
	for _, op := range f.ops {
		sent := f.pairs[opKey{op.Client, op.Seq}].invoke
		if op.Type != history.OK || (op.F != history.Write && op.F != history.WriteOffset) || sent == nil || op.Index == 0 {
			continue
		}

		r.Numbers["acks"]++
		h := lastActiveNode(activeNodes, func(h oracle.ActiveNode) bool { return h.First <= op.Index })
		if h.Node != op.Node {
			r.fail("%s acknowledged entry %d, which belongs to epoch %d of %s", op.Node, op.Index, h.Epoch, h.Node)
			continue
		}

		if first, ok := firstAck[h.Epoch]; !ok || op.T < first {
			firstAck[h.Epoch] = op.T
		}
		lastSent[h.Epoch] = max(lastSent[h.Epoch], sent.T)
	}

	epochs := sortedKeys(firstAck)
	for i, old := range epochs {
		for _, later := range epochs[i+1:] {
			if lastSent[old] > firstAck[later] {
				r.fail("epoch %d acknowledged a request sent at %.1fs, after epoch %d had begun to acknowledge", old, float64(lastSent[old])/1e9, later)
			}
		}
	}
}

// oneDelivers allows a former active node only the requests that it had begun before a handover or a pause.
func oneDelivers(r *Result, in Input, activeNodes []oracle.ActiveNode) {
	woke := map[string][]int64{}
	for _, f := range in.Faults {
		if f.Phase == history.Woke {
			woke[f.Targets[0]] = append(woke[f.Targets[0]], f.Wall)
		}
	}

	late := map[uint64]int{} // by epoch
	for _, a := range in.Attempts {
		r.Numbers["attempts"]++
		h := lastActiveNode(activeNodes, func(h oracle.ActiveNode) bool { return h.Since <= a.At })
		if h.Node == a.From {
			continue
		}

		r.Numbers["by a former active node"]++
		late[h.Epoch]++
		overdue := a.At - max(h.Since, latest(woke[a.From], a.At))
		if late[h.Epoch] > burst || overdue > inTransit {
			r.fail("%s sent for %s %.1fs after %s had taken over", a.From, a.Emitter, float64(a.At-h.Since)/1e9, h.Node)
		}
	}
}

func lastActiveNode(activeNodes []oracle.ActiveNode, matches func(oracle.ActiveNode) bool) (last oracle.ActiveNode) {
	for _, h := range activeNodes {
		if matches(h) {
			last = h
		}
	}
	return last
}
