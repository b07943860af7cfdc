package cluster

import (
	"encoding/json"
	"testing"
	"time"

	"penstock/cluster/datadir"
	"penstock/cluster/uid"
	"penstock/internal/broadcast"

	"github.com/stretchr/testify/require"
)

// Security hole 2a: one hello in another's name, or one lie about a third node, had every node refuse it from then on.
func TestHearsayShutsNobodyOut(t *testing.T) {
	open := func(t *testing.T) *book {
		b, err := openBook(datadir.OnDisk(t.TempDir()), "n1", true, nil, nil)
		require.NoError(t, err)
		b.mu.peers["n2"] = &peerInfo{ID: "n2", Member: true}
		return b
	}
	real := peerInfo{ID: "n2", Directory: fixedID(2), Incarnation: 5, Raft: "real:1", Gossip: "real:2"}
	get := func(b *book) peerInfo { p, _ := b.get("n2"); return p }

	b := open(t)
	require.NoError(t, b.learn(real))
	b.hear(peerInfo{ID: "n2", Directory: real.Directory, Incarnation: 1 << 40, Raft: "evil:1", Gossip: "evil:2"})
	require.EqualValues(t, 5, get(b).Incarnation)
	require.Equal(t, "real:1", get(b).Raft)
	require.Equal(t, "evil:2", get(b).elsewhere, "it is asked there who it is")
	real.Incarnation++
	require.NoError(t, b.learn(real), "its next start")
	require.Empty(t, get(b).elsewhere)

	b = open(t) // told of before it was met
	b.hear(peerInfo{ID: "n2", Directory: fixedID(9), Incarnation: 1 << 40, Raft: "evil:1"})
	require.True(t, get(b).Directory.IsZero())
	require.NoError(t, b.learn(real))
	require.Equal(t, real.Incarnation, get(b).Incarnation)
	require.Equal(t, "real:1", get(b).Raft)

	// First hand, too, an incarnation rises by steps: what is far off is never saved as it is, and who did start that often is caught up with.
	far := real
	far.Incarnation = 1 << 40
	require.NoError(t, b.learn(far))
	require.EqualValues(t, real.Incarnation+maxLeap, get(b).Incarnation)
	far.Incarnation = real.Incarnation + 3*maxLeap
	for range 3 {
		require.NoError(t, b.learn(far))
	}
	require.Equal(t, far.Incarnation, get(b).Incarnation)
	require.ErrorIs(t, b.learn(real), datadir.ErrWiped, "and then an older copy is told")
}

// A directory id is all that a node shows for itself: nobody hears another's.
func TestNobodyIsToldAnothersDirectory(t *testing.T) {
	t.Parallel()
	nodes, leader := startCalm(t, 3)
	asking := followerOf(nodes, leader)
	eventually(t, 10*time.Second, func() bool { r, ok := leader.c.table.get(asking.id); return ok && r.Self.ID != "" }, "reported")
	victim := otherNodes(otherNodes(nodes, leader), asking)[0]
	a := asking.c.ask(within(t, 5*time.Second), leader.cfg.GossipAddr)
	require.NoError(t, a.err)
	require.NotNil(t, a.You)
	require.Empty(t, a.Unlike)
	reports, err := json.Marshal(reportAnswer{Reports: leader.c.table.all(time.Now())})
	require.NoError(t, err)
	said, err := json.Marshal(a.hello)
	require.NoError(t, err)
	for _, text := range []string{string(said), string(reports)} {
		require.Contains(t, text, victim.id)
		require.NotContains(t, text, uid.ID(victim.c.directory()).String())
		require.NotContains(t, text, uid.ID(asking.c.directory()).String())
	}
	eventually(t, 20*time.Second, func() bool {
		n, ok := asking.c.gossiped(victim.id)
		return ok && n.Directory == victim.c.directory().Shown()
	}, "gossip shows a hash")
}

// A node that runs was compared when it started: whatever another one says that it remembers, it goes on, and says so.
func TestARunningNodeIsNotEndedByWhatAnotherRemembers(t *testing.T) {
	t.Parallel()
	nodes, leader := startCalm(t, 3)
	victim := followerOf(nodes, leader)
	known := func() bool { p, _ := leader.c.book.get(victim.id); return !p.Directory.IsZero() && p.Member }
	eventually(t, 10*time.Second, known, "it is known")
	leader.c.book.mu.Lock()
	leader.c.book.mu.peers[victim.id].Incarnation = 1 << 40
	leader.c.book.mu.Unlock()
	eventually(t, 20*time.Second, func() bool { broadcast.Poke(victim.c.gossipWake); return victim.refused("conflict") > 0 }, "it was told")
	require.NoError(t, victim.c.failure())
	victim.propose(t, "goes on")
	awaitSame(t, nodes...)
}
