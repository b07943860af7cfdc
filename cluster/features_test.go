package cluster

import (
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
)

func TestNodeBelowTheFeatureLevelJoinsOnlyAfterItsUpgrade(t *testing.T) {
	t.Parallel()
	nodes := newTestNodes(t, 3)
	calm(nodes)
	for _, n := range nodes {
		n.cfg.FeatureLevel = func() uint64 { return 3 }
	}
	startAll(nodes)
	leader := awaitLeader(t, nodes...)
	join := func() error { return followerOf(nodes, leader).c.AddNonvoter(within(t, memberTimeout), "n4") }

	n4 := newTestNode(t, "n4")
	n4.cfg.Seeds, n4.cfg.FeatureMax = []string{leader.cfg.GossipAddr}, 2
	n4.start()
	eventually(t, busyPatience, func() bool {
		err := join()
		require.Error(t, err)
		return strings.Contains(err.Error(), "allows at most 2")
	}, "n4 is refused for its level")

	n4.stop()
	n4.cfg.FeatureMax = 3
	n4.start()
	eventually(t, busyPatience, func() bool {
		_ = join() // the members show the result
		members := leader.c.Members()
		return len(members) == 4 && members[3].FeatureLimit() == 3
	}, "n4 joins")

	n4.stop()
	eventually(t, busyPatience, func() bool { return leader.c.Members()[3].FeatureLimit() == 0 }, "a stopped member allows no level")
}

func TestARemovedNodeCanBeAddedAgainWhileItIsDown(t *testing.T) {
	r := newStoreBench(t, t.TempDir()).replica(t)
	require.NoError(t, r.Peers.UpdateFirstHand(replica.Peer{ID: "n2", Directory: fixedID(2), Incarnation: 1, Raft: "n2:7071"}))
	require.NoError(t, r.Peers.Configure(raft.Configuration{Servers: []raft.Server{{ID: "n1"}, {ID: "n2"}}}, 1))
	require.NoError(t, r.Peers.Configure(oneServer, 2))
	s := &gossiper{base: &base{replica: r, cfg: Config{FeatureLevel: func() uint64 { return 3 }}}}
	require.NoError(t, s.checkFeatureLevel(t.Context(), "n2"))
}
