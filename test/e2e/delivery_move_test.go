package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// counted is a slow destination that counts each emitter's events.
type counted struct {
	mu    sync.Mutex
	taken map[string]int // by path and event id
}

func (c *counted) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	c.mu.Lock()
	c.taken[r.URL.Path+" "+r.Header.Get("ce-id")]++
	c.mu.Unlock()
	time.Sleep(100 * time.Millisecond)
}

func (c *counted) duplicates() (n int, some []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, times := range c.taken {
		if n += times - 1; times > 1 && len(some) < 5 {
			some = append(some, fmt.Sprintf("%s: %d", id, times))
		}
	}
	return n, some
}

// ownersOf returns the owner of each emitter of a channel.
func ownersOf(g *group, channel string) (owners []string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	l, err := g.client().Ledger(ctx, channel)
	if err != nil {
		return nil, err
	}
	for _, e := range l.Emitters {
		owners = append(owners, e.Owner)
	}
	return owners, nil
}

func waitOwners(g *group, what string, good func(owners []string) bool) {
	g.t.Helper()
	wait.For(g.t, what, func() error {
		owners, err := ownersOf(g, "orders")
		if err == nil && !good(owners) {
			err = fmt.Errorf("owners %v", owners)
		}
		return err
	})
}

// Emitters move under load because a node joins, leadership is transferred, and a node is demoted, promoted, restarted
// and removed. No process dies, so every event must reach each destination exactly once.
func TestAPlannedMoveOfAnEmitterDuplicatesNothing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	dest := &counted{taken: map[string]int{}}
	web := httptest.NewServer(dest)
	t.Cleanup(web.Close)
	g := startGroup(t, options{})
	c := g.client()
	const emitters = 4
	var specs []string
	for i := range emitters {
		specs = append(specs, webhookEmitter(fmt.Sprint("w", i), fmt.Sprint(web.URL, "/w", i), ""))
	}
	_, err := c.PutChannel(context.Background(), "orders", channelSpec("orders", "", specs...), client.PutOptions{})
	require.NoError(t, err)
	waitOwned(t, c, "orders")

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var load sync.WaitGroup
	sent := 0
	load.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(25 * time.Millisecond) {
			sendByID(t, c, "orders", batch("k", sent, 1))
			sent++
		}
	})
	step := func(what string, do func()) {
		t.Helper()
		began := time.Now()
		do()
		time.Sleep(time.Second) // the load continues afterwards
		n, some := dest.duplicates()
		t.Logf("%s: %s", what, time.Since(began).Round(time.Millisecond))
		require.Zero(t, n, "%s: sent again: %v", what, some)
	}
	has := func(id string) func([]string) bool {
		return func(owners []string) bool { return slices.Contains(owners, id) }
	}
	hasNot := func(id string) func([]string) bool {
		return func(owners []string) bool { return !slices.Contains(owners, id) }
	}

	n4 := g.add("n4")
	n4.Start()
	step("a node joins", func() {
		g.nodes[0].cli("join", "n4", "--voter")
		n4.WaitReady()
	})
	n3 := g.byID("n3")
	step("leadership is handed over", func() { g.follower().cli("transfer") })
	step("a node stops", func() {
		require.Zero(t, n3.Terminate())
		waitOwners(g, "n3 owns nothing", hasNot("n3"))
	})
	step("it starts again", func() {
		n3.Start()
		n3.WaitReady()
		waitOwners(g, "n3 has its share", has("n3"))
	})
	step("a node loses its vote", func() {
		g.nodes[0].cli("demote", "n3")
		waitOwners(g, "n3 owns nothing", hasNot("n3"))
	})
	step("it gets it back", func() {
		g.nodes[0].cli("promote", "n3", "--wait", "60s")
		waitOwners(g, "n3 has its share", has("n3"))
	})
	step("it is removed", func() {
		g.nodes[0].cli("remove", "n3")
		waitOwners(g, "n3 owns nothing", hasNot("n3"))
		require.Equal(t, exitRemoved, n3.WaitExit())
	})
	g.leave(n3)
	stop()
	load.Wait()
	l := waitDelivered(t, g.client(), "orders")
	checkBalanced(t, l)
	n, some := dest.duplicates()
	require.Zero(t, n, some)
	require.Len(t, dest.taken, emitters*sent, "each event at each destination")
}
