package cluster

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/uid"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// fourWithOneToRemove starts four voters. n1 leads, and n4 goes on running after its removal.
func fourWithOneToRemove(t *testing.T) (nodes []*testNode, leader, victim *testNode) {
	nodes = newTestNodes(t, 4)
	useLongTimers(nodes)
	leader, victim = nodes[0], nodes[3]
	victim.cfg.Removed = func(error) {}
	startAll(nodes)
	makeLeader(t, leader)
	leader.propose(t, "all are here")
	awaitSameCommands(t, nodes...)
	return nodes, leader, victim
}

// makeLeader makes n the leader.
func makeLeader(t *testing.T, n *testNode) {
	t.Helper()
	wait.Until(t, 30*time.Second, func() bool {
		return n.c.TransferTo(within(t, 3*time.Second), n.id) == nil && n.c.IsLeader()
	}, "%s does not lead", n.id)
}

// remove removes the victim by force, and retries until the leader accepts the change.
func remove(t *testing.T, leader, victim *testNode) {
	t.Helper()
	wait.Until(t, 30*time.Second, func() bool { return leader.remove(within(t, 5*time.Second), victim.id, withForce) == nil }, "not removed")
}

// heartbeat sends one over a pooled connection, or else a new one. Its term is too old to change anything.
func heartbeat(from, to *testNode) error {
	req := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.id), Addr: []byte(from.id)}}
	return from.c.view.instance().trans.NetworkTransport.AppendEntries(raft.ServerID(to.id), raft.ServerAddress(to.id), req, &raft.AppendEntriesResponse{})
}

func awaitRaft(t *testing.T, n *testNode) {
	t.Helper()
	wait.Until(t, 30*time.Second, func() bool { return n.c.view.instance() != nil }, "Raft does not start on %s", n.id)
}

// After a removal, every member closes its connections to the removed node, and rejects new ones in both directions
// until the node is added again.
func TestARemovedNodeIsRejected(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, victim := fourWithOneToRemove(t)
		ask := func(to *testNode) error {
			_, err := victim.c.net.client.Call(t.Context(), peer.LaneControl, to.id, methodClock, nil)
			return err
		}

		// As a member, the victim reaches every node. Keep one Raft connection to each open.
		var open []net.Conn
		for _, n := range nodes[:3] {
			require.NoError(t, heartbeat(victim, n))
			require.NoError(t, ask(n))
			conn, err := victim.c.net.dialRaft(t.Context(), n.id)
			require.NoError(t, err)
			defer conn.Close()
			open = append(open, conn)
		}

		remove(t, leader, victim)

		for i, n := range nodes[:3] {
			require.NoError(t, open[i].SetDeadline(time.Now().Add(10*time.Second)))
			_, err := open[i].Read(make([]byte, 1))
			require.NotErrorIs(t, err, os.ErrDeadlineExceeded, "%s closes an open connection", n.id)

			_, err = victim.c.net.dialRaft(t.Context(), n.id)
			require.Error(t, err)
			require.ErrorIs(t, ask(n), peer.ErrNotMember)
			_, err = victim.c.net.endpoint.Dial(t.Context(), n.cfg.GossipAddr, peer.Header{Kind: peer.KindGossip, Cluster: n.c.replica.ClusterID(), From: victim.id})
			require.Error(t, err)

			_, err = n.c.net.dialPeer(t.Context(), victim.id)
			require.ErrorContains(t, err, "was removed", "no node repairs its log from a removed one")
			require.Equal(t, []string{victim.id}, n.c.RemovedNodes())
		}

		// After a new join, the node is accepted again.
		require.NoError(t, leader.c.AddNonvoter(within(t, 5*time.Second), victim.id))
		leader.propose(t, "back")
		awaitSameCommands(t, nodes...)
		require.Empty(t, leader.c.RemovedNodes())
	})
}

// Members exchange greetings (hellos) with every node that they have ever known. A removed node must not be able to
// make a member exit by lying in its response.
func TestARemovedNodesHelloStopsNobody(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		_, leader, victim := fourWithOneToRemove(t)
		remove(t, leader, victim)
		wait.Until(t, 10*time.Second, func() bool { return !leader.c.replica.Peers.Configured(victim.id) }, "the removal is not applied")

		for name, lie := range map[string]func(*hello){
			"you are removed":            func(h *hello) { h.ConfigIndex, h.Voters, h.Members = 1<<40, []string{victim.id}, []string{victim.id} },
			"your cluster was recovered": func(h *hello) { h.Supersedes = []uid.ID{h.ClusterID} },
		} {
			victim.c.net.gossipPort.Handle(peer.KindHello, func(conn net.Conn, _ peer.Header) {
				h := victim.c.joiner.ourHello()
				lie(h)
				if _, err := readHello(conn, victim.c.net.keys); err == nil {
					_ = writeHello(conn, h, victim.c.net.keys)
				}
			})

			// The leader runs one round of hellos, and hears the lie.
			j := &joiner{base: leader.c.base, net: leader.c.net, gossip: leader.c.gossip, boot: leader.c.joiner.boot, claimed: true}
			require.NoError(t, j.round(t.Context()), name)
			require.Empty(t, leader.fatals, name)
			require.Equal(t, []string{victim.id}, leader.c.RemovedNodes(), name)
		}
	})
}

// The replicated state lists the removed nodes, so even a node that never met n4 rejects its connections. A current
// member, here n1, does not count as removed even if it is listed.
func TestANodeThatNeverSawTheMemberKnowsItFromTheState(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNodes(t, 1)[0]
		n.cfg.RemovedNodes = func() []string { return []string{"n1", "n4"} } // as after a restore under the name n1
		n.start()
		awaitLeader(t, n)

		from := func(name string) error {
			return n.c.net.acceptPeer(peer.Header{Kind: peer.KindRaft, Cluster: n.c.replica.ClusterID(), From: name, To: n.id})
		}

		require.ErrorContains(t, from("n4"), "was removed")
		require.Equal(t, 1, n.rejectionCount("removed"))
		require.NoError(t, from("n5"), "this node may have missed a join")
		require.Equal(t, []string{"n4"}, n.c.RemovedNodes())
	})
}

// A follower that was down during a membership change learns of it from its peers' greetings (hellos), before its log
// has caught up. It then rejects a removed node, and accepts one that was added again.
func TestAFollowerThatMissedTheRemovalOrTheJoinLearnsItFromHellos(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader, victim := fourWithOneToRemove(t)
		away := nodes[2]
		away.stop()
		remove(t, leader, victim)

		// The leader cannot reach it, so only the hello of n2 tells it.
		cut := func(name string) bool { return name == away.id }
		leader.c.net.blocked.Store(&cut)
		away.start()
		wait.Until(t, 20*time.Second, func() bool { return away.c.net.isRemoved(victim.id) }, "it still trusts the removed node")
		require.True(t, away.c.replica.Peers.Configured(victim.id))

		leader.c.net.blocked.Store(nil)
		awaitRaft(t, away)
		require.Error(t, heartbeat(victim, away))
		leader.propose(t, "without n4")
		awaitSameCommands(t, nodes[:3]...)

		// Now the follower misses the join, and must still accept n4 as its leader.
		away.stop()
		require.NoError(t, leader.c.AddNonvoter(within(t, 5*time.Second), victim.id))
		wait.Until(t, 20*time.Second, func() bool { return leader.c.Promote(within(t, 3*time.Second), victim.id) == nil }, "it may vote again")
		makeLeader(t, victim)
		away.start()
		victim.propose(t, "n4 leads")
		awaitSameCommands(t, nodes...)
	})
}

// replaceTheFounderTwice leaves a cluster of one node, which has never met the founder. The founder is stopped.
func replaceTheFounderTwice(t *testing.T) (founder, third *testNode) {
	founder, second, third := newTestNode(t, "n1"), newTestNode(t, "n2"), newTestNode(t, "n3")
	founder.cfg.Seeds = []string{founder.cfg.GossipAddr}
	founder.start()
	awaitLeader(t, founder)

	for _, pair := range [][2]*testNode{{founder, second}, {second, third}} {
		old, successor := pair[0], pair[1]
		old.cfg.Seeds = []string{old.cfg.GossipAddr}
		joinNode(t, successor, old)
		makeLeader(t, successor)
		remove(t, successor, old)
		old.stop()
	}
	return founder, third
}

// An empty node under the founder's name would replay the configuration in which that name was the only voter, and could
// then elect itself.
func TestAnEmptyDirectoryCannotReuseTheIDOfARemovedNodeThatNoMemberHasMet(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		founder, third := replaceTheFounderTwice(t)

		namesake := newTestNode(t, founder.id)
		namesake.cfg.Seeds = []string{third.cfg.GossipAddr}
		namesake.start()
		wait.Until(t, 10*time.Second, func() bool { return len(namesake.fatals) > 0 }, "the empty node keeps running")
		require.Equal(t, datadir.ExitForeign, <-namesake.fatals)
	})
}

// The manual says to add a former member first and to start it afterwards, because it would otherwise exit at once.
func TestARemovedNodeReturnsWithItsDirectoryAlthoughNoMemberHasMetIt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		founder, third := replaceTheFounderTwice(t)

		require.NoError(t, third.c.AddNonvoter(within(t, time.Second), founder.id))
		founder.cfg.Seeds = []string{third.cfg.GossipAddr}
		founder.start()

		third.propose(t, "back")
		awaitSameCommands(t, founder, third)
	})
}

// A restored cluster still lists the names that its predecessor had removed, but its log has none of their configurations.
func TestAnEmptyDirectoryMayUseANameThatOnlyTheStateListsAsRemoved(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		restored, added := newTestNode(t, "n1"), newTestNode(t, "n2")
		restored.cfg.RemovedNodes = func() []string { return []string{added.id} }
		restored.cfg.Seeds = []string{restored.cfg.GossipAddr}
		restored.start()
		awaitLeader(t, restored)

		added.cfg.Seeds = []string{restored.cfg.GossipAddr}
		added.start()
		wait.Until(t, 10*time.Second, func() bool { return restored.c.AddNonvoter(within(t, time.Second), added.id) == nil }, "not added")

		restored.propose(t, "on both")
		awaitSameCommands(t, restored, added)
		require.Empty(t, added.fatals)
	})
}
