package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
)

// A voter that may have lost entries (is in doubt) votes only as a last resort. Every other voter must have reported
// recently that it is running, does not lead, and has no better log than the candidate.
func TestAVoterInDoubtVotesOnlyForTheBestLogOfAllVoters(t *testing.T) {
	// Node n1 is one of four voters. It is in doubt, and its log ends at index 50 in term 3.
	b := newStoreFixture(t, t.TempDir())
	b.appendEntries(t, entrySpan{first: 1, last: 50, term: 3})
	b.sm.state.Index = 50
	m, err := newMetrics(nil)
	require.NoError(t, err)
	logger := testLogger("n1")
	v := &voteGuard{base: &base{logger: logger, metrics: m, replica: b.replica(t), life: newLifecycle(logger, nil)}}
	v.replica.NodeID = "n1"
	v.life.enter(phaseRunning)

	servers := []raft.Server{{ID: "n1"}, {ID: "n2"}, {ID: "n3"}, {ID: "n4"}, {ID: "n5", Suffrage: raft.Nonvoter}}
	require.NoError(t, v.replica.Peers.Configure(raft.Configuration{Servers: servers}, 1))
	require.NoError(t, v.replica.Doubt.Raise(0, "a test"))

	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			change func(*voterReport)
			votes  bool
		}{
			"has the same log":                  {change: func(*voterReport) {}, votes: true},
			"has one more entry":                {change: func(r *voterReport) { r.Last++ }},
			"has a shorter log of a later term": {change: func(r *voterReport) { r.Last, r.LastTerm = 10, 4 }},
			"has a longer log of an older term": {change: func(r *voterReport) { r.Last, r.LastTerm = 90, 2 }, votes: true},
			"is in doubt, and has more":         {change: func(r *voterReport) { r.InDoubt, r.LastTerm = true, 4 }},
			"leads":                             {change: func(r *voterReport) { r.Leading = true }},
			"still repairs its log":             {change: func(r *voterReport) { r.Started = false }},
			"responded just in time":            {change: func(r *voterReport) { r.at = r.at.Add(-voterReportFresh) }, votes: true},
			"responded too long ago":            {change: func(r *voterReport) { r.at = r.at.Add(-voterReportFresh - 1) }},
		} {
			// Node n3 is in doubt too, so there is no majority without doubt. The cases change the report of n4.
			sure := voterReport{logState{Started: true, Last: 50, LastTerm: 3}, time.Now()}
			unsure, other := sure, sure
			unsure.InDoubt = true
			c.change(&other)
			v.voters = map[string]voterReport{"n2": sure, "n3": unsure, "n4": other}

			err := v.mayVote(replica.Position{Index: 50, Term: 3})
			require.Equal(t, c.votes, err == nil, "another voter %s: %v", name, err)
		}
	})
}

// filterRPC handles two kinds of request before Raft sees them: a snapshot whose index (label) the log already has, and
// requests to vote or take over while the node may have lost entries (is in doubt).
func TestANodeRespondsInRaftsPlaceOnlyWhenItsDoubtOrItsDurableLogDecides(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single, n.cfg.GossipAddr, n.cfg.Seeds = true, "", nil
		n.start()
		awaitLeader(t, n)
		term := n.c.Status().Term

		// The filter gets a replica of its own, which no running goroutine changes.
		b := newStoreFixture(t, t.TempDir())
		b.appendEntries(t, entrySpan{first: 1, last: 50, term: 3})
		own := *n.c.base
		own.replica = b.replica(t)
		own.replica.NodeID = n.id
		own.replica.Stable = n.c.replica.Stable
		own.replica.Log = hraft.NewLogStore(&halfDurable{memLog: b.log, end: 49})
		c := &Cluster{base: &own, votes: &voteGuard{base: &own}}

		// filter returns the node's own response, or nil if it leaves the request to Raft.
		filter := func(request any) *raft.RPCResponse {
			response := make(chan raft.RPCResponse, 1)
			if !c.filterRPC(raft.RPC{Command: request, RespChan: response}) {
				return nil
			}
			return new(<-response)
		}
		install := func(term, label, labelTerm uint64) *raft.RPCResponse {
			return filter(&raft.InstallSnapshotRequest{Term: term, LastLogIndex: label, LastLogTerm: labelTerm})
		}

		// The node needs no snapshot whose label it already holds. Entry 49 is durable, and entry 50 is not.
		require.True(t, install(term, 49, 3).Response.(*raft.InstallSnapshotResponse).Success)
		require.ErrorIs(t, install(term, 50, 3).Error, errUnsynced)
		require.Nil(t, install(term, 49, 4), "another entry has that index")
		require.Nil(t, install(term-1, 49, 3), "a deposed leader gets no success")

		require.Nil(t, filter(&raft.TimeoutNowRequest{}))

		// In doubt, the node refuses to take over and to vote.
		require.NoError(t, own.replica.Doubt.Raise(0, "a test"))
		require.ErrorIs(t, filter(&raft.TimeoutNowRequest{}).Error, errInDoubt)
		vote := filter(&raft.RequestVoteRequest{Term: 9, LastLogIndex: 60, LastLogTerm: 2})
		require.False(t, vote.Response.(*raft.RequestVoteResponse).Granted)
		preVote := filter(&raft.RequestPreVoteRequest{Term: 9, LastLogIndex: 60, LastLogTerm: 2})
		require.False(t, preVote.Response.(*raft.RequestPreVoteResponse).Granted)
	})
}
