package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/wait"
)

// A fourth node joins while events are pending and the older log is gone. It leads and takes a snapshot, and a fifth
// node joins from it. Each needs exactly one installation. Both have the same hash, and can read every needed event
// from the floor on.
func TestNewNodesGetEveryNeededEvent(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{SegmentBytes: "1MiB", TrailingEntries: 16})
	c := g.client()
	ctx := context.Background()
	hook := startReceiver(t)
	hook.respondWith(503)
	// One channel drops its events after delivery. The events of the other stay pending.
	_, err := c.PutChannel(ctx, "flow", channelSpec("flow", `"retention":{"keep":"0s"}`, fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "flow", g.addresses(), 4, 50)
	w.waitAcks(15_000)
	w.halt()
	waitDelivered(t, c, "flow")
	_, err = c.PutChannel(ctx, "stuck", channelSpec("stuck", `"retention":{"keep":"0s"}`,
		webhookEmitter("hook", hook.url(), `"retry":{"ttl":"30m","backoff":{"min":"1s","max":"5s"}}`)), client.PutOptions{})
	require.NoError(t, err)
	const pending = 500
	for i := 0; i < pending; i += 50 {
		_, err := c.Send(ctx, "stuck", batch("stuck", i, 50), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	for range 2 { // two snapshots, because the log is trimmed at the older one
		for _, p := range g.nodes {
			p.snapshot()
		}
		_, err = c.Send(ctx, "flow", batch("between", int(time.Now().UnixNano()%1e9), 50), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	wait.For(t, "older log gone", func() error {
		s, err := g.leader().Client().Cluster(ctx)
		if err != nil || s.FirstIndex > 1 {
			return err
		}
		return fmt.Errorf("first index is %d, floor %d", s.FirstIndex, s.Floor)
	})
	want := tailAll(t, g.leader(), "stuck")
	require.Len(t, want, pending)

	fourth := g.join("n4")
	requireHolds(t, g, fourth, want)
	require.EqualValues(t, 1, installs(t, fourth))
	// The fourth leads and snapshots.
	wait.For(t, "the fourth leads", func() error {
		leader := g.leader()
		if leader == fourth {
			return nil
		}
		status, response := leader.post("/v1/cluster/transfer", "application/json", []byte(`{"to":"n4"}`))
		return fmt.Errorf("%d %s", status, response)
	})
	for range 2 {
		fourth.snapshot()
		_, err = c.Send(ctx, "flow", batch("later", int(time.Now().UnixNano()%1e9), 50), batchType, client.SendOptions{})
		require.NoError(t, err)
	}
	fifth := g.join("n5")
	requireHolds(t, g, fifth, want)
	require.EqualValues(t, 1, installs(t, fifth))
	require.EqualValues(t, 1, installs(t, fourth))

	hook.respondWith(200)
	waitDelivered(t, c, "stuck")
	waitApplied(t, g)
}

// join starts a new node and makes it a voter.
func (g *group) join(id string) *process {
	g.t.Helper()
	return g.joinWithin(id, wait.Limit)
}

// joinWithin is join for a node with much data to fetch.
func (g *group) joinWithin(id string, within time.Duration) *process {
	g.t.Helper()
	p := g.add(id)
	p.Start()
	c := g.client() // shared, because a node limits the connections per address
	wait.Within(g.t, within, id+" becomes a voter", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		return c.SetMember(ctx, id, "voter")
	})
	p.WaitReady()
	return p
}

func (p *process) snapshot() {
	p.g.t.Helper()
	status, response := p.post("/v1/cluster/snapshot", "application/json", nil)
	require.Contains(p.g.t, []int{200, 409}, status, response)
}

func requireHolds(t *testing.T, g *group, p *process, want []stored) {
	t.Helper()
	waitApplied(t, g)
	require.Equal(t, want, tailAll(t, p, "stuck"), "every needed event is readable on %s", p.ID)
}

func installs(t *testing.T, p *process) int {
	t.Helper()
	s, err := p.Client().Cluster(context.Background())
	require.NoError(t, err)
	return int(s.Installs)
}

// A node whose state store was deleted rebuilds the same hash and the same 24-byte offsets from its log and its peers.
func TestDeletedStateIsRebuilt(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "base", channelSpec("base", "", fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)

	for i := range 20 {
		status, response := g.nodes[0].post(fmt.Sprintf("/v1/channels/base/events?source=s&partition=%d&offset=%d:%d", i%3, i*100, i), batchType, batch("off", i*5, 5))
		require.Equal(t, 200, status, response)
	}
	waitDelivered(t, c, "base")
	waitApplied(t, g)

	before, err := g.nodes[0].Client().Offsets(ctx, "base")
	require.NoError(t, err)
	require.Len(t, before, 3)

	victim := g.follower()
	require.Equal(t, 0, victim.Terminate())
	states, err := filepath.Glob(filepath.Join(victim.DataDir, "fsm*"))
	require.NoError(t, err)
	require.NotEmpty(t, states)
	for _, s := range states {
		require.NoError(t, os.RemoveAll(s))
	}

	victim.Start()
	victim.WaitReady()
	waitApplied(t, g)

	after, err := victim.Client().Offsets(ctx, "base")
	require.NoError(t, err)
	require.Equal(t, before, after)
}
