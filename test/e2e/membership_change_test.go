package e2e

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/formats"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// The cluster goes from 3 to 5 to 3 voters, and the leader is among the removed. A dead node is replaced, and
// leadership moves repeatedly. Writes continue, and no acknowledged event is lost. Removed nodes that keep running do
// no harm. Each change is audited.
func TestMembersChangeUnderLoad(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	_, err := c.PutChannel(context.Background(), "moving", channelSpec("moving", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	// The load goes through two nodes that stay until the end, because a hanging node would stall a producer until its
	// timeout.
	w := startWriters(t, "moving", g.addresses()[:2], 3, 3)
	gaps := watchGaps(w)

	for _, id := range []string{"n4", "n5"} {
		p := g.add(id)
		p.Start()
		gaps.during("join "+id, func() { g.nodes[0].cli("join", id, "--voter") })
		p.WaitReady()
	}
	require.Equal(t, []string{"n1", "n2", "n3", "n4", "n5"}, g.nodes[0].voters())

	// Remove the leader through another node. Then remove a paused node, which does not notice.
	leader := g.byID("n3")
	gaps.during("transfer to n3", func() { g.nodes[0].cli("transfer", "n3") })
	gaps.during("remove the leader", func() { g.nodes[0].cli("remove", "n3", "--reason", "old machine") })
	g.leave(leader)
	require.Equal(t, exitRemoved, leader.WaitExit(), "it drains and ends")
	gaps.during("transfer to n1", func() { g.nodes[0].cli("transfer", "n1") })
	paused := g.byID("n4")
	paused.Signal(syscall.SIGSTOP)
	g.leave(paused)
	gaps.during("remove a node that hangs", func() { g.nodes[0].cli("remove", paused.ID) })
	paused.Signal(syscall.SIGCONT)
	require.Equal(t, exitRemoved, paused.WaitExit(), "the node learns of its removal when it returns")
	require.Len(t, g.nodes[0].voters(), 3)

	// The cluster is undisturbed if a supervisor keeps restarting the removed nodes.
	term := clusterOf(t, g.leader()).Term
	gaps.during("removed nodes started again", func() {
		for _, p := range []*process{leader, paused} {
			p.Start()
			require.Equal(t, exitRemoved, p.WaitExit())
		}
	})
	t.Logf("terms: %d before, %d after", term, clusterOf(t, g.leader()).Term)

	// A dead node is replaced.
	dead := g.byID("n5")
	gaps.during("a node dies", dead.Kill)
	g.leave(dead)
	n6 := g.add("n6")
	n6.Start()
	gaps.during("replace the dead", func() { g.nodes[0].cli("replace", dead.ID, "n6") })
	n6.WaitReady()
	require.NotContains(t, g.leader().voters(), dead.ID)
	require.Len(t, g.leader().voters(), 3)

	for i := range scale(t, 10, 4) {
		gaps.during(fmt.Sprintf("transfer %d", i+1), func() { g.follower().cli("transfer") })
	}
	acked := w.halt()
	require.NotEmpty(t, acked)
	c = g.client()
	waitDelivered(t, c, "moving")
	checkStored(t, g, "moving", acked)
	for _, p := range g.nodes {
		l, err := p.Client().Ledger(context.Background(), "moving")
		require.NoError(t, err)
		checkBalanced(t, l)
	}
	removed := audited(t, c, "cluster.remove")
	require.GreaterOrEqual(t, len(removed), 3)
	for _, action := range []string{"cluster.join", "cluster.promote", "cluster.transfer"} {
		audited(t, c, action)
	}
}

func clusterOf(t *testing.T, p *process) apitype.Cluster {
	t.Helper()
	s, err := p.Client().Cluster(context.Background())
	require.NoError(t, err)
	return s
}

// The removal is requested on the leader itself and on a follower. The removed node rejects requests and delivers
// nothing more. Later it returns as a member.
func TestRemovedLeaderHandsOverFirst(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Size: 4})
	hook := startReceiver(t)
	hook.respondWith(200)
	c := g.client()
	_, err := c.PutChannel(context.Background(), "b40", channelSpec("b40", "", webhookEmitter("hook", hook.url(), "")), client.PutOptions{})
	require.NoError(t, err)

	w := startWriters(t, "b40", g.addresses(), 3, 2)
	gaps := watchGaps(w)

	for _, self := range []bool{true, false} {
		leader := g.leader()
		asked := leader
		if !self {
			asked = g.follower()
		}

		gaps.during(fmt.Sprintf("remove the leader, asked on itself: %v", self), func() { asked.cli("remove", leader.ID, "--force") })
		require.Equal(t, exitRemoved, leader.WaitExit())
		rest := g.nodes
		g.leave(leader)
		require.NotContains(t, g.leader().voters(), leader.ID)

		wait.For(t, "its emitters have an owner", func() error {
			l, err := g.leader().Client().Ledger(context.Background(), "b40")
			if err != nil {
				return err
			}
			for _, e := range l.Emitters {
				if e.Owner == leader.ID || e.Owner == "" {
					return fmt.Errorf("owner %q", e.Owner)
				}
			}
			return nil
		})

		// Join the node before its start, because a node that is not a member exits.
		g.leader().cli("join", leader.ID)
		leader.Start()
		g.leader().cli("promote", leader.ID, "--wait", "60s")
		leader.WaitReady()
		g.nodes = rest
	}

	acked := w.halt()
	l := waitDelivered(t, c, "b40")
	checkStored(t, g, "b40", acked)
	require.Zero(t, l.Emitters[0].Dead)
}

// The restored node has never seen n4 as a member, so only the replicated state tells it.
func TestARestoredClusterRejectsARemovedNodeUntilItJoins(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	old := startGroup(t, options{Size: 4})
	wait.For(t, "remove n4", func() error {
		out, err := command("--addr", old.nodes[0].HTTP, "cluster", "remove", "n4", "--reason", "sold").CombinedOutput()
		if err == nil {
			require.Contains(t, string(out), "rotate the gossip key")
		}
		return err
	})
	require.Equal(t, exitRemoved, old.byID("n4").WaitExit())
	backup, _ := runPenstock(t, 0, "", "backup", "--to", "-", "--addr", old.nodes[0].HTTP, "--reason", "drill")

	fresh := newGroup(t, options{Size: 1})
	first := fresh.nodes[0]
	id, err := hex.DecodeString(runOnBackup(t, backup, "restore", "--from", "-", "--config", first.Config).NewClusterID)
	require.NoError(t, err)
	first.Start()
	first.WaitReady()
	greets := func(from string) bool {
		const speaksRaft = 1
		conn, err := net.Dial("tcp", first.Raft)
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.Write(intruder{cluster: id, from: from}.header(formats.Version, speaksRaft, first.ID))
		require.NoError(t, err)
		_, err = io.ReadFull(conn, make([]byte, 48))
		return err == nil
	}
	require.True(t, greets("n9"))
	require.False(t, greets("n4"))

	back := fresh.add("n4")
	back.Start()
	first.cli("join", back.ID)
	back.WaitReady()
	require.True(t, greets("n4"))
}

// One voter is down while another is replaced. The third then dies and the first returns, without ever having heard of the
// new node. Those two are a majority, so they must elect a leader and keep every acknowledged event.
func TestAVoterThatMissedAReplacementElectsALeaderWithTheNewNode(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{})
	third, old, away := g.nodes[0], g.nodes[1], g.nodes[2]
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "orders", g.addresses(), 3, 3)
	w.waitAcks(50)

	away.Kill()
	g.leave(away)
	added := g.add("n4")
	added.Start()
	third.cli("replace", old.ID, added.ID)
	require.Equal(t, exitRemoved, old.WaitExit())
	g.leave(old)
	w.waitAcks(50)

	third.Kill()
	g.leave(third)
	acked := w.halt()
	returned := time.Now()
	away.Start()
	g.nodes = append(g.nodes, away)

	away.WaitReady()
	sendByID(t, g.client(), "orders", batch("later", 0, 1))
	t.Logf("writes resumed %s after the voter's return", time.Since(returned).Round(time.Millisecond))
	acked["later-0"] = true
	checkStored(t, g, "orders", acked)
}
