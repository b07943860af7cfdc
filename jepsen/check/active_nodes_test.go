package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/destination"
	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

func TestAFormerActiveNodeMayOnlyFinishItsRequests(t *testing.T) {
	// n2 takes over at 10 s with entry 100, and acknowledges at 12 s. n1 wakes at 20 s.
	for name, c := range map[string]struct {
		index           uint64
		sent, delivered int64
		want            Status
	}{
		"a late response and a late delivery": {99, 3e9, 20.1e9, Pass},
		"an entry of the successor":           {100, 3e9, 3e9, Fail},
		"a request after the takeover":        {99, 13e9, 3e9, Fail},
		"a delivery after the takeover":       {99, 3e9, 12e9, Fail},
		"a delivery long after waking":        {99, 3e9, 22e9, Fail},
	} {
		in := Input{
			Logs: map[string]*oracle.Log{"bucket": {ActiveNodes: []oracle.ActiveNode{
				{Owner: oracle.Owner{Node: "n1", Epoch: 1}, First: 1}, {Owner: oracle.Owner{Node: "n2", Epoch: 2, Since: 10e9}, First: 100},
			}}},
			Faults:   []history.Fault{{Phase: history.Woke, Targets: []string{"n1"}, Wall: 20e9}},
			Attempts: []destination.Attempt{{From: "n1", At: c.delivered}},
			Ops: []history.Op{
				{Client: "a", F: history.Write, Type: history.Invoke, T: c.sent},
				{Client: "b", F: history.Write, Type: history.Invoke, T: 11e9},
				{Client: "b", F: history.Write, Type: history.OK, T: 12e9, Node: "n2", Index: 100},
				{Client: "a", F: history.Write, Type: history.OK, T: 20e9, Node: "n1", Index: c.index},
			},
		}
		require.Equal(t, c.want, checkOneActiveNode(in, gather(in.Ops)).Status, name)
	}
}
