package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

func TestANewClusterBeginsAtTheHighestLevelThatAllItsMembersAllow(t *testing.T) {
	t.Parallel()
	for lowest := range 3 {
		bubble.Run(t, fmt.Sprint("n", lowest+1), func(t *testing.T) {
			nodes := newTestNodes(t, 3)
			for _, n := range nodes {
				n.cfg.FeatureMax = 4
				n.cfg.InitCommands = func(_ [16]byte, _ string, level uint64) [][]byte {
					return [][]byte{fmt.Append(nil, "level ", level)}
				}
			}
			nodes[lowest].cfg.FeatureMax = 3

			startAll(nodes)

			require.Equal(t, []string{"level 3"}, awaitLeader(t, nodes...).sm.commands())
		})
	}
}

// The cluster's feature level says which features all members must support. It is 3 here, so a node whose build
// supports at most 2 cannot join.
func TestNodeBelowTheFeatureLevelJoinsOnlyAfterItsUpgrade(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		useLongTimers(nodes)
		for _, n := range nodes {
			n.cfg.FeatureLevel = func() uint64 { return 3 }
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		join := func() error { return followerOf(nodes, leader).c.AddNonvoter(within(t, memberTimeout), "n4") }

		n4 := newTestNode(t, "n4")
		n4.cfg.Seeds, n4.cfg.FeatureMax = []string{leader.cfg.GossipAddr}, 2
		n4.start()
		wait.Until(t, previousAddressTimeout, func() bool {
			err := join()
			require.Error(t, err)
			return strings.Contains(err.Error(), "allows at most 2")
		}, "n4 is rejected for its level")

		n4.stop()
		n4.cfg.FeatureMax = 3
		n4.start()
		wait.Until(t, previousAddressTimeout, func() bool {
			_ = join() // the members show the result
			members := leader.c.Members()
			return len(members) == 4 && members[3].Health == HealthAlive && members[3].FeatureLimit() == 3
		}, "n4 joins and reports")

		n4.stop()
		wait.Until(t, previousAddressTimeout, func() bool { return leader.c.Members()[3].FeatureLimit() == 0 }, "a stopped member allows no level")
	})
}

// FeatureLimit is the highest feature level to which a member lets the cluster upgrade. It is 0 for a member that is
// down, even if the leader remembers what that member used to support.
func TestAMemberThatStoppedBeforeTheLeaderStartedAllowsNoLevel(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.FeatureMax = 4
		}
		startAll(nodes)
		commit(t, "all three have met", nodes...)
		for _, n := range nodes {
			n.stop()
		}

		startAll(nodes[:2])
		members := awaitLeader(t, nodes[:2]...).c.Members()
		absent := members[slices.IndexFunc(members, func(m Member) bool { return m.ID == "n3" })]
		require.EqualValues(t, 4, absent.FeatureMax, "the leader remembers the level")
		require.Zero(t, absent.FeatureLimit(), "gossip has never seen n3, which may return with an older version")
	})
}

// The highest feature level that a member supports is taken from its direct greeting (hello). Gossip, which other nodes
// relay, cannot override it.
func TestGossipCannotChangeTheFeatureLevelOfAMember(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.FeatureMax = 9
		}
		startAll(nodes)
		commit(t, "all three have met", nodes...)

		observer := nodes[0].c
		wait.Until(t, previousAddressTimeout, func() bool {
			gossiped, _ := observer.gossip.node("n2")
			return gossiped.FeatureMax == 9
		}, "n1 has the gossip of n2")

		// A hello from n2 itself names a lower level than its gossip does.
		hello, _ := observer.replica.Peers.Get("n2")
		hello.FeatureMax = 2
		require.NoError(t, observer.replica.Peers.UpdateFirstHand(hello))

		members := observer.Members()
		require.EqualValues(t, 2, members[slices.IndexFunc(members, func(m Member) bool { return m.ID == "n2" })].FeatureMax)
	})
}

// The peer store still knows which feature level a removed node supports, but treats the node as a member only for a
// short grace period.
func TestARemovedNodeKeepsItsLevelAndLosesItsRights(t *testing.T) {
	r := newStoreFixture(t, t.TempDir()).replica(t)
	require.NoError(t, r.Peers.UpdateFirstHand(replica.Peer{ID: "n2", Directory: fixedID(2), Incarnation: 1, Raft: "n2:7071", FeatureMax: 4}))

	// Node n2 joins, and is removed again.
	require.NoError(t, r.Peers.Configure(raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2"}}}, 1))
	require.NoError(t, r.Peers.Configure(oneServer, 2))

	p, _ := r.Peers.Get("n2")
	cfg := Config{FeatureLevel: func() uint64 { return 4 }}
	require.NoError(t, cfg.checkFeatureLevel(p), "it can be added again while it is down")

	// It counts as a member only during the grace period, and n3 never was one.
	require.True(t, r.Peers.MemberWithin("n2", leavingGrace))
	require.False(t, r.Peers.MemberWithin("n2", 0))
	require.False(t, r.Peers.MemberWithin("n3", leavingGrace))
}
