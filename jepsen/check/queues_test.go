package check

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/jepsen/history"
)

func TestTheCheckOfQueuesFindsEachBrokenPromise(t *testing.T) {
	type step struct { // one each second; leases last ten
		f, body  string
		receives int
		status   int
	}
	const ok = http.StatusOK
	send, get := step{history.Enqueue, "a", 0, ok}, step{history.Receive, "a", 1, ok}
	again, ack := step{history.Receive, "a", 2, ok}, step{history.Acknowledge, "a", 1, ok}
	for want, steps := range map[string][]step{
		"":                     {send, get, {history.ChangeLease, "a", 1, ok}, again, {history.Acknowledge, "a", 2, ok}},
		"no worker could":      {send},
		"twice":                {send, get, get, ack},
		"rejected the handle":  {send, get, {history.Acknowledge, "a", 1, http.StatusBadRequest}},
		"gave it out again":    {send, get, again, ack},
		"offered it after":     {send, get, ack, again},
		"got 1 copies":         {{history.ReplayTo, "a", 0, ok}, get, ack, {history.ReplayTo, "a", 0, ok}},
		"from 0 confirmed":     {{history.ReplayTo, "a", 0, http.StatusBadRequest}, get, ack},
		"the previous message": {send, {history.Enqueue, "b", 0, ok}, get, {history.Receive, "b", 1, ok}, ack},
	} {
		var in Input
		for i, s := range steps {
			call := history.Op{T: int64(i) * 1e9, Type: history.Invoke, Seq: uint64(i), F: s.f, Channel: "q.fifo", Seen: []history.Seen{{ID: s.body, Key: "k", Receives: s.receives}}}
			if s.f == history.Receive {
				call.Lease = 10 * time.Second
			}
			response := call
			if response.T, response.Status, response.Type = call.T+1, s.status, history.OK; s.status != ok {
				response.Type = history.Fail
			}
			in.Ops = append(in.Ops, call, response)
		}
		r := checkQueues(in, gather(in.Ops))
		require.Equal(t, want == "", r.Status == Pass, "%s: %v", want, r.Violations)
		require.Contains(t, strings.Join(r.Violations, "\n"), want)
	}
}

func TestAChangeMayBeRejectedOnlyIfItTookAsLongAsTheLeaseThatItAskedFor(t *testing.T) {
	for took, allowed := range map[time.Duration]bool{time.Second: false, 5 * time.Second: true} {
		seen := []history.Seen{{ID: "a", Receives: 1}}
		in := Input{Ops: []history.Op{
			{Seq: 1, F: history.Receive, Type: history.Invoke, Lease: time.Minute},
			{Seq: 1, F: history.Receive, Type: history.OK, Seen: seen},
			{Seq: 2, F: history.ChangeLease, Type: history.Invoke, Seen: seen, Lease: 5 * time.Second},
			{Seq: 2, F: history.ChangeLease, Type: history.Fail, Status: http.StatusBadRequest, T: int64(took)},
		}}
		require.Equal(t, allowed, len(checkQueues(in, gather(in.Ops)).Violations) == 0, took)
	}
}

func TestARestoreExcusesOnlyTheRejectionOfAnOlderHandle(t *testing.T) {
	for restoredAt, allowed := range map[int64]bool{1: false, 3: true, 5: false} {
		seen := []history.Seen{{ID: "a", Receives: 1}}
		in := Input{
			Faults: []history.Fault{{T: restoredAt, Kind: "restore", Phase: history.Confirmed}},
			Ops: []history.Op{
				{T: 2, Seq: 1, F: history.Receive, Type: history.Invoke, Lease: time.Minute},
				{T: 2, Seq: 1, F: history.Receive, Type: history.OK, Seen: seen},
				{T: 4, Seq: 2, F: history.Acknowledge, Type: history.Invoke, Seen: seen},
				{T: 4, Seq: 2, F: history.Acknowledge, Type: history.Fail, Status: http.StatusBadRequest},
			},
		}
		require.Equal(t, allowed, len(checkQueues(in, gather(in.Ops)).Violations) == 0, restoredAt)
	}
}
