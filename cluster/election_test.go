package cluster

import (
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
	"penstock/internal/vfs"
)

// Every cluster that has grown from one node, as after a restore, has a configuration with one voter in its past.
func TestANodeInDoubtDoesNotElectItselfUnderOldMembers(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n1, n2, n3 := newTestNode(t, "n1"), newTestNode(t, "n2"), newTestNode(t, "n3")
		growAndLoseTheFoundersLog(t, n1, n2, n3)

		// Two nodes are enough for Raft to start, but n2 can't be elected without a vote from n1.
		n1.start()
		n2.start()
		awaitRaft(t, n1)
		require.True(t, n1.c.replica.InDoubt())
		term := n1.raftTerm()

		time.Sleep(electionLimit)
		require.False(t, n1.c.IsLeader())
		require.True(t, n1.c.replica.InDoubt())
		require.LessOrEqual(t, n1.raftTerm(), term+1, "a term that keeps rising would depose every leader")

		// The other two elect a leader, from which n1 gets its entries back.
		n3.start()
		requireElection(t, n2, n3)
		wait.Until(t, electionLimit, func() bool { return !n1.c.replica.InDoubt() }, "the doubt does not end")
		awaitSameCommands(t, n1, n2, n3)
	})
}

// A node's members can change between the start of its election and its own vote. So that vote must not depend on whether the
// node seems to be alone at that moment.
func TestANodeInDoubtDoesNotVoteForItself(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		follower := followerOf(nodes, leader)
		checkVote := transportNode{follower.c, follower.c.view.instance()}.checkVote
		require.NoError(t, checkVote(follower.id))

		require.NoError(t, follower.c.replica.Doubt.Raise(0, "a test"))
		require.ErrorIs(t, checkVote(follower.id), hraft.ErrMayNotStand)
	})
}

// One of two voters is in doubt, so the other is elected as a last resort. It then restarts before the first has caught up.
func TestANodeInDoubtUnderOldMembersNoticesThatItsLeaderIsGone(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n1, n2 := newTestNode(t, "n1"), newTestNode(t, "n2")
		growAndLoseTheFoundersLog(t, n1, n2)

		drop := n1.startDroppingEntries()
		drop.Store(true)
		n2.start()
		wait.Until(t, electionLimit, func() bool { return n1.c.Leader() == n2.id }, "n2 is not elected")

		n2.stop()
		drop.Store(false)
		wait.Until(t, 5*time.Second, func() bool { return n1.c.Leader() == "" }, "n1 still names its dead leader")

		n2.start()
		requireElection(t, n2)
	})
}

// Raft repeats a stored vote without comparing the logs. So a crash between the two writes of a vote must not leave a vote
// in the new term for the candidate of an earlier one.
func TestAHalfStoredVoteElectsNobody(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		stale, voter, leader := nodes[0], nodes[1], nodes[2]
		disk := &crashingVoteDisk{FS: vfs.OS}
		voter.cfg.FS = disk
		startAll(nodes)

		// The voter's last vote goes to the node that will be stale, because it is down for the election after that.
		for _, n := range []*testNode{leader, stale} {
			makeLeader(t, n)
			time.Sleep(2 * time.Second)
		}
		voter.stop()
		makeLeader(t, leader)
		voter.start()
		leader.propose(t, "on all nodes")
		awaitSameCommands(t, nodes...)

		stale.stop()
		leader.propose(t, "acknowledged")

		// The voter stands in the next term. It stores that term and half of its own vote, and dies.
		disk.failAfter(2)
		require.NoError(t, leader.askToTakeOver(voter))
		leader.stop()
		wait.Until(t, time.Second, func() bool { return len(voter.fatals) > 0 }, "the vote was stored")
		require.Equal(t, datadir.ExitDisk, <-voter.fatals)
		voter.stop()
		voter.cfg.FS = nil

		// A late request to take over makes the stale node stand in the same term, without a pre-vote.
		voter.start()
		stale.start()
		awaitRaft(t, voter)
		awaitRaft(t, stale)
		require.Equal(t, voter.raftTerm(), stale.raftTerm()+1)
		require.NoError(t, voter.askToTakeOver(stale))

		requireElection(t, voter, stale)
	})
}

// crashingVoteDisk fails the writes to the vote store from a chosen one on.
type crashingVoteDisk struct {
	vfs.FS
	armed atomic.Bool
	left  atomic.Int64
}

func (d *crashingVoteDisk) failAfter(writes int64) {
	d.left.Store(writes)
	d.armed.Store(true)
}

func (d *crashingVoteDisk) CommitMapped(path string, commit func() error) error {
	if d.armed.Load() && d.left.Add(-1) < 0 {
		return syscall.EIO
	}
	return d.FS.CommitMapped(path, commit)
}

// One voter is down while another is replaced. It and the new node are then two of the three voters.
func TestAVoterThatMissedAReplacementVotesForTheNewNode(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)
		away, old := otherNodes(nodes, leader)[0], otherNodes(nodes, leader)[1]
		away.stop()

		n4 := newTestNode(t, "n4")
		joinNode(t, n4, leader)
		remove(t, leader, old)
		old.stop()
		leader.propose(t, "acknowledged")

		leader.stop()
		away.start()

		requireElection(t, away, n4)
		awaitSameCommands(t, away, n4)
	})
}

// The leader dies in the last step of a replacement, when only the leaving node could have stored its own removal. The other
// three nodes include a majority of the old members and of the new ones.
func TestANodeThatAloneHasStoredItsRemovalBlocksNoElection(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, droppers := startClusterThatDropsEntries(t, 4)
		followers := otherNodes(nodes, leader)
		leaving, staying := followers[0], followers[1:]
		lastBefore := lastIndexIn(leader.log)

		droppers.dropOn(staying...)
		_, err := leader.c.Remove(within(t, 100*time.Millisecond), leaving.id, withoutForce)
		require.NotErrorIs(t, err, ErrRejected)
		require.Greater(t, lastIndexIn(leader.log), lastBefore, "the leader has stored the removal")

		leader.stop()
		droppers.stopDropping()

		requireElection(t, followers...)
	})
}

// The target of a leadership transfer enters a new term, and dies before it has asked for votes. When it returns, it rejects
// the old leader, which has to notice that.
func TestAFollowerThatReturnsInALaterTermGetsEntriesAgain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, links := startPartitionableCluster(t)
		target, term := followerOf(nodes, leader), leader.raftTerm()

		// The request to take over arrives, but no request leaves the target.
		links.mute(target, otherNodes(nodes, target)...)
		require.Error(t, leader.c.TransferTo(within(t, time.Millisecond), target.id))
		require.Equal(t, term+1, target.raftTerm())
		target.stop()
		links.reconnect(target, nodes...)

		time.Sleep(5 * time.Second)
		commit(t, "while it was away", nodes...)
		target.start()

		caughtUp := func() bool { return slices.Contains(target.sm.commands(), "while it was away") }
		wait.Until(t, electionLimit, caughtUp, "the target gets no entries")
	})
}

// A candidate counts its votes against the members that it began with, and keeps any leader that it hears from. So it must
// obey no request that Raft would handle without making it a follower.
func TestACandidateRefusesSnapshotsAndRequestsToTakeOver(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, links := startPartitionableCluster(t)
		candidate, third := otherNodes(nodes, leader)[0], otherNodes(nodes, leader)[1]

		// The candidate's log falls behind, so only the third node can succeed the leader.
		links.separate(candidate, leader, third)
		leader.propose(t, "acknowledged")
		time.Sleep(5 * time.Second)
		links.reconnect(candidate, leader, third)

		// These are the leader's last two requests.
		snapshot := &raft.InstallSnapshotRequest{
			RPCHeader:       leader.raftHeader(),
			SnapshotVersion: 1,
			Term:            leader.raftTerm(),
			LastLogIndex:    lastIndexIn(leader.log),
			LastLogTerm:     leader.raftTerm(),
			Configuration:   raft.EncodeConfiguration(raft.Configuration{Servers: raftMembersOf(leader)}),
		}
		to, trans := raft.ServerID(candidate.id), leader.c.view.instance().trans
		takeOverErr := leader.askToTakeOver(candidate)
		snapshotErr := trans.InstallSnapshot(to, raft.ServerAddress(to), snapshot, new(raft.InstallSnapshotResponse), strings.NewReader(""))
		leader.stop()

		requireElection(t, candidate, third)
		require.ErrorContains(t, takeOverErr, errStanding.Error())
		require.ErrorContains(t, snapshotErr, errStanding.Error())
	})
}

// A node that was asked to take over remains a candidate when it hears from the winner of its term. If that leader dies, the
// node must not keep rejecting the third one.
func TestACandidateForgetsADeadLeader(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, former, links := startPartitionableCluster(t)
		loser, winner := otherNodes(nodes, former)[0], otherNodes(nodes, former)[1]

		// Both followers stand in the same term, but one of them reaches nobody.
		links.mute(loser, former, winner)
		require.NoError(t, former.askToTakeOver(loser))
		links.separate(loser, former, winner)
		require.NoError(t, former.askToTakeOver(winner))
		winner.propose(t, "acknowledged")

		links.reconnect(loser, former, winner)
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: winner.raftHeader(), Term: winner.raftTerm()}
		to, trans := raft.ServerID(loser.id), winner.c.view.instance().trans
		require.NoError(t, trans.NetworkTransport.AppendEntries(to, raft.ServerAddress(to), heartbeat, new(raft.AppendEntriesResponse)))
		winner.stop()
		require.Equal(t, raft.Candidate, loser.c.view.instance().raft.State())

		requireElection(t, loser, former)
	})
}

// An uncommitted demotion outlives the term in which it was stored. It must be held back in the next term too.
func TestADemotionFromAnEarlierTermBlocksNoElection(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, droppers := startClusterThatDropsEntries(t, 4)
		followers := otherNodes(nodes, leader)
		demoted, staying := followers[0], followers[1:]

		droppers.dropOn(staying...)
		require.NotErrorIs(t, leader.c.Demote(within(t, 100*time.Millisecond), demoted.id, withoutForce), ErrRejected)

		// The leader is elected again, and has the time to send what it may.
		term := leader.raftTerm()
		require.NoError(t, staying[0].askToTakeOver(leader))
		wait.Until(t, 10*time.Second, func() bool { return leader.c.view.instance().leads(term + 1) }, "it is not elected again")
		time.Sleep(100 * time.Millisecond)

		leader.stop()
		droppers.stopDropping()

		requireElection(t, followers...)
	})
}

// A request to take over has no term, so it can arrive after its receiver was demoted. That node must not lead, even if its
// log is ahead of most voters' logs.
func TestALateHandoverElectsNoNonvoter(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, droppers := startClusterThatDropsEntries(t, 4)
		followers := otherNodes(nodes, leader)
		demoted, voters := followers[0], followers[1:]
		require.NoError(t, leader.c.Demote(within(t, time.Second), demoted.id, withoutForce))
		time.Sleep(time.Second)

		droppers.dropOn(voters...)
		_, err := leader.c.Propose(within(t, 5*time.Millisecond), []byte("only on the leader and the nonvoter"))
		require.Error(t, err)
		term := leader.raftTerm()

		require.ErrorContains(t, leader.askToTakeOver(demoted), errNoVote.Error())
		droppers.stopDropping()

		time.Sleep(electionLimit)
		require.Equal(t, leader, leaderOf(nodes...))
		require.Equal(t, term, leader.raftTerm())

		// The demotion can also be stored just after the request has passed the filter.
		require.False(t, transportNode{demoted.c, demoted.c.view.instance()}.MayStand())
	})
}

// A dead node is removed, the leader dies, and a follower restarts before it learns of the commit. That follower waits for a
// majority of the old voters, and the runbook says which nodes to start.
func TestAFollowerThatWaitsForTheOldVotersIsFreedByEitherMissingNode(t *testing.T) {
	t.Parallel()
	for _, returning := range []string{"the former leader", "the removed node"} {
		bubble.Run(t, returning, func(t *testing.T) {
			nodes, leader := startStableCluster(t, 4)
			leader.propose(t, "acknowledged")
			time.Sleep(reachableAfter + reportInterval)
			followers := otherNodes(nodes, leader)
			removed, staying := followers[0], followers[1:]
			removed.stop()

			// The leader dies while the followers are storing the removal.
			for _, n := range staying {
				n.log.fsync.Store(int64(100 * time.Millisecond))
			}
			_, err := leader.c.Remove(within(t, 50*time.Millisecond), removed.id, withForce)
			require.NotErrorIs(t, err, ErrRejected)
			leader.stop()
			time.Sleep(200 * time.Millisecond)
			require.Len(t, raftMembersOf(staying[0]), 3)

			staying[0].stop()
			staying[0].start()
			time.Sleep(electionLimit)
			require.Nil(t, leaderOf(staying...), "the runbook's advice is no longer needed")

			if returning == "the former leader" {
				leader.start()
			} else {
				removed.start()
			}
			requireElection(t, nodes...)
		})
	}
}
