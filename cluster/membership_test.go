package cluster

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// These tell grants.grant whether the holder of the lease has a vote.
const (
	asVoter    = true
	asNonvoter = false
)

// A demoted node may keep running its emitters, which deliver events, until its lease expires. It gets a new lease only
// after the leader has had time to reassign them, in its periodic rounds of placement.
func TestDemotedNodeKeepsItsEmittersUntilItsLeaseExpires(t *testing.T) {
	t.Parallel()
	g := newGrants("n1")
	now := time.Now()
	const ttl = 2 * time.Second
	g.startRound(now)
	g.grant("n2", asVoter, now, ttl)
	g.grant("n1", asVoter, now, ttl)

	// Node n2 is demoted. withoutVote reports whether it may have a new lease as a nonvoter.
	voters := map[string]bool{"n1": true}
	require.Equal(t, []string{"n2"}, g.outlasts(voters, now.Add(ttl-1)))
	require.False(t, g.withoutVote("n2", now.Add(ttl-1)))
	require.Empty(t, g.outlasts(voters, now.Add(ttl)))

	// After the lease has expired, two rounds of placement must start.
	now = now.Add(ttl)
	require.False(t, g.withoutVote("n2", now), "its emitters have not been reassigned yet")
	g.startRound(now)
	require.False(t, g.withoutVote("n2", now), "the moves of the first round may still be in flight")
	g.startRound(now)
	require.True(t, g.withoutVote("n2", now))

	g.grant("n2", asNonvoter, now, ttl)
	require.Empty(t, g.outlasts(voters, now), "the lease of a nonvoter holds no emitters")
	require.True(t, g.withoutVote("n2", now))
	require.True(t, g.withoutVote("n9", now), "one that never had a vote waits for nothing")
}

func TestRemovedNodeIsToldOnceAndCannotDisturbTheCluster(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 4)
		useLongTimers(nodes)
		told := make(chan error, 8)
		victim := nodes[3]
		victim.cfg.Removed = func(err error) { told <- err } // Unlike a real node, it keeps running.
		startAll(nodes)

		leader := awaitLeader(t, nodes...)
		if leader == victim {
			require.NoError(t, victim.c.TransferTo(within(t, 5*time.Second), "n1"))
		}
		rest := nodes[:3]
		leader = awaitLeader(t, rest...)
		wait.Until(t, 10*time.Second, func() bool { return victim.c.Lease().Valid() }, "it has a lease")

		require.NoError(t, leader.remove(within(t, 8*time.Second), victim.id, withoutForce))
		select {
		case err := <-told:
			require.ErrorIs(t, err, ErrRemoved)
			require.Equal(t, datadir.ExitRemoved, datadir.ExitCodeOf(err, 0))
			require.ErrorContains(t, err, "cluster join n4")
		case <-time.After(20 * time.Second):
			require.FailNow(t, "the node was not told of its removal")
		}
		wait.Until(t, 5*time.Second, func() bool { return !victim.c.Lease().Valid() }, "it loses its lease")

		// These five seconds are long enough for the removed node to stand for election.
		leader = awaitLeader(t, rest...)
		term := leader.c.Status().Term
		for range 20 {
			leader.propose(t, "on")
			time.Sleep(250 * time.Millisecond)
		}
		require.Equal(t, term, leader.c.Status().Term, "the removed node causes no election")
		require.Empty(t, told, "the node is told only once")

		// After a restart the node learns of its removal again. After a join it is a member as before.
		victim.stop()
		victim.start()
		require.ErrorIs(t, <-told, ErrRemoved)

		victim.stop()
		require.NoError(t, leader.c.AddNonvoter(within(t, 5*time.Second), victim.id))
		victim.start()
		wait.Until(t, 20*time.Second, func() bool { return leader.c.Promote(within(t, 3*time.Second), victim.id) == nil }, "it may vote again")
		awaitSameCommands(t, nodes...)
		require.Empty(t, told)
	})
}

func TestChangesThatLoseTheQuorumAreRejected(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		others := otherNodes(nodes, leader)
		for _, n := range others {
			wait.Until(t, 10*time.Second, func() bool { return hasContact(leader, n.id) }, "it responds")
		}

		requireRejected := func(err error, why string) {
			t.Helper()
			require.ErrorIs(t, err, ErrRejected)
			require.ErrorContains(t, err, why)
		}

		requireRejected(leader.remove(within(t, 5*time.Second), others[0].id, withoutForce), "no longer tolerate a failure")
		requireRejected(leader.c.Demote(within(t, 5*time.Second), others[0].id, withoutForce), "no longer tolerate a failure")
		requireRejected(leader.c.Demote(within(t, 5*time.Second), "n9", withoutForce), "not a member")

		// Only one change runs at a time. The second is rejected, not queued.
		leader.c.changing.Lock()
		requireRejected(others[0].remove(within(t, 5*time.Second), others[1].id, withForce), "another change of the members is under way")
		require.ErrorIs(t, others[0].c.Demote(within(t, 5*time.Second), others[1].id, withForce), ErrNotYet)
		leader.c.changing.Unlock()

		// With one voter down, a change must not depend on it.
		others[1].stop()
		wait.Until(t, 10*time.Second, func() bool { return !hasContact(leader, others[1].id) }, "it is dead")
		requireRejected(leader.remove(within(t, 5*time.Second), others[0].id, withForce), "a commit needs 2")
		requireRejected(leader.c.TransferTo(within(t, 5*time.Second), others[1].id), "no contact")
		require.NoError(t, leader.c.TransferTo(within(t, 5*time.Second), leader.id), "it leads already")

		require.NoError(t, leader.remove(within(t, 8*time.Second), others[1].id, withoutForce), "the dead voter can be removed")
		commit(t, "two of two", leader, others[0])

		requireRejected(leader.remove(within(t, 5*time.Second), others[0].id, withoutForce), "one disk would hold the only copy")
		require.NoError(t, leader.c.Transfer(within(t, 5*time.Second)))
		wait.Until(t, 5*time.Second, others[0].c.IsLeader, "handed over to the live one")
	})
}

// A membership change takes effect, but its leader is deposed before it responds. The caller must be told that the
// outcome is unknown. The next leader could reject an automatic retry, as if nothing had been done (P7).
func TestChangeThatOutlivesItsLeaderIsNotReportedAsRejected(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 4)
		others := otherNodes(nodes, leader)
		asked, gone := others[0], others[1]
		wait.Until(t, 10*time.Second, func() bool { return asked.c.Leader() == leader.id }, "it knows the leader")

		// The leader holds the forwarded request, and responds only after it has been deposed.
		came, deposed := make(chan struct{}), make(chan struct{})
		leader.c.net.server.Handle(methodMember, peer.FewSlots, func(context.Context, string, []byte) ([]byte, error) {
			close(came)
			<-deposed
			return encodeChange(HistoryKept, changeError(memberChange{Op: opRemove, ID: gone.id}, raft.ErrLeadershipLost)), nil
		})

		response := make(chan error, 1)
		go func() { response <- asked.remove(within(t, 10*time.Second), gone.id, withForce) }()
		<-came

		// Meanwhile the change takes effect, and the asking node becomes the leader.
		require.NoError(t, leader.remove(within(t, 5*time.Second), gone.id, withForce))
		wait.Until(t, 10*time.Second, func() bool { return leader.c.TransferTo(within(t, 3*time.Second), asked.id) == nil }, "the leader hands over")
		wait.Until(t, 10*time.Second, asked.c.IsLeader, "it leads")

		close(deposed)
		err := <-response
		require.NotErrorIs(t, err, ErrRejected)
		require.ErrorContains(t, err, raft.ErrLeadershipLost.Error())
	})
}

// A leader normally hands over only to a node with a recent status report. A leader that has just been elected waives
// that rule, because the first reports take up to a second to reach it.
func TestANewLeaderHandsOverAlthoughItsReportsAreOld(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		for _, n := range nodes {
			wait.Until(t, 10*time.Second, func() bool {
				_, reported := leader.c.view.reports.get(n.id)
				return reported && (n == leader || hasContact(leader, n.id))
			}, "it hears %s", n.id)
		}

		// successor returns the choice of a leader whose term began at since, and whose reports arrived at heard.
		current := leader.c.view.leaderTerm()
		successor := func(heard, since time.Time) string {
			c := &base{cfg: leader.c.cfg, replica: leader.c.replica, view: &view{}} // with a table that no report reaches
			for _, n := range nodes {
				r, _ := leader.c.view.reports.get(n.id)
				r.heard = heard
				c.view.reports.put(r)
			}
			return (&leaderTerm{base: c, self: current.self, term: current.term, raft: current.raft, trans: current.trans, ctx: current.ctx, since: since}).successor()
		}

		now := time.Now()
		require.NotEmpty(t, successor(now, now.Add(-time.Minute)), "the reports are fresh")
		require.NotEmpty(t, successor(now.Add(-2*reportFresh), now), "the reports are old, but the term has just begun")
		require.Empty(t, successor(now.Add(-2*reportFresh), now.Add(-3*reportFresh)), "a node that went silent under this leader is not a successor")
	})
}

// A call of spawn may race with Close. Either Close waits for the new goroutine, or the goroutine never starts.
func TestNoGoroutineStartsDuringClose(t *testing.T) {
	for range 200 {
		life := newLifecycle(testLogger("n1"), nil)
		var running atomic.Int32
		asked := make(chan struct{})
		go func() {
			defer close(asked)
			for range 3 {
				life.spawn(func() {
					running.Add(1)
					defer running.Add(-1)
					<-life.ctx.Done()
				})
			}
		}()

		life.close()
		life.wg.Wait()
		require.Zero(t, running.Load(), "Close waited for all")
		<-asked
		require.Zero(t, running.Load(), "no goroutine starts after Close")
	}
}

// useLongTimers gives nodes long timers, so that a leader outlasts the short faults of a test.
func useLongTimers(nodes []*testNode) {
	for _, n := range nodes {
		n.cfg.Timers = Timers{Heartbeat: 2 * time.Second, Election: 2 * time.Second, Lease: 1500 * time.Millisecond}
	}
}

// hasContact reports whether the leader has recently had a response from the voter.
func hasContact(leader *testNode, id string) bool {
	leaderTerm := leader.c.view.leaderTerm()
	return leaderTerm != nil && leaderTerm.inContact(id)
}

// commit commits a command through the current leader, even if the leader changes meanwhile.
func commit(t *testing.T, command string, nodes ...*testNode) {
	t.Helper()
	wait.Until(t, 20*time.Second, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err := awaitLeader(t, nodes...).c.Propose(ctx, []byte(command))
		return err == nil
	}, "%q is committed", command)
}
