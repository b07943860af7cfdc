package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

const quickRetries = `"retry":{"ttl":"24h","backoff":{"min":"100ms","max":"500ms"}}`

func putOrders(t *testing.T, c *client.Client, extra string, emitters ...string) {
	t.Helper()
	wait.For(t, "the channel is applied", func() error {
		_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", extra, emitters...), client.PutOptions{})
		return err
	})
}

// waitRow waits for a condition on one row of the ledger of orders. Every ledger that it reads must balance.
func waitRow(t *testing.T, c *client.Client, emitter string, ok func(apitype.LedgerRow) bool) (row apitype.LedgerRow) {
	t.Helper()
	wait.For(t, "the ledger of "+emitter, func() error {
		l, err := c.Ledger(t.Context(), "orders")
		if err != nil {
			return err
		}
		checkBalanced(t, l)
		for _, row = range l.Emitters {
			if row.Emitter == emitter && ok(row) {
				return nil
			}
		}
		return fmt.Errorf("%+v", l)
	})
	return row
}

// takenIDs returns the events that got 200. It also checks that each batch id always came with the same body.
func (r *receiver) takenIDs(t *testing.T) map[string]bool {
	t.Helper()
	taken, bodies := map[string]bool{}, map[string]string{}
	for _, got := range r.all() {
		id := got.header.Get("Penstock-Compaction-Id")
		before, seen := bodies[id]
		require.True(t, !seen || before == string(got.body), "batch %q has changed", id)
		bodies[id] = string(got.body)
		events := []struct{ ID string }{{got.header.Get("Ce-Id")}}
		if events[0].ID == "" {
			require.NoError(t, json.Unmarshal(got.body, &events))
		}
		for _, e := range events {
			if got.status == 200 {
				taken[e.ID] = true
			}
		}
	}
	return taken
}

func TestAFilterSelectsEventsAndKeepsTooCostlyOnesAsPoison(t *testing.T) {
	t.Parallel()
	c, hook := startGroup(t, options{Size: 1, Single: true}).client(), startReceiver(t)
	_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", "", webhookEmitter("a", hook.url(), `"filter":"1 +"`)), client.PutOptions{})
	require.ErrorContains(t, err, "emitters[a].filter: 1:4")
	putOrders(t, c, "", webhookEmitter("a", hook.url(), `"types":["order.*"],"filter":"data.all(i, i in data) && data[0] == 1","batch":{"events":10}`))
	one := func(id, typ, data string) string {
		return fmt.Sprintf(`{"specversion":"1.0","source":"/e2e","id":%q,"type":%q,"data":[%s]}`, id, typ, data)
	}
	sendByID(t, c, "orders", fmt.Appendf(nil, "[%s,%s,%s,%s]", one("type", "user.new", "1"), one("wanted", "order.new", "1"),
		one("costly", "order.new", strings.Repeat("1,", 500)+"1"), one("data", "order.new", "2")))
	waitRow(t, c, "a", func(r apitype.LedgerRow) bool { return r.Delivered == 1 && r.Filtered == 2 && r.Poison == 1 })
	x, err := c.Explain(t.Context(), "data", client.ExplainOptions{})
	require.NoError(t, err)
	require.Equal(t, "filtered", x.Events[0].Deliveries[0].State)

	letters, err := c.DeadLetters(t.Context(), client.DeadLetterFilter{})
	require.NoError(t, err)
	_, err = c.Replay(t.Context(), apitype.ActionRequest{IDs: ids(letters), Force: true, IgnoreFilter: true})
	require.NoError(t, err)
	require.Equal(t, map[string]bool{"wanted": true, "costly": true}, hook.takenIDs(t))
}

func TestAnEmitterIsReplacedWhileEventsArrive(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c, oldHook, newHook := g.client(), startReceiver(t), startReceiver(t)
	release := oldHook.hold()
	putOrders(t, c, "", webhookEmitter("old", oldHook.url(), ""))
	w := startWriters(t, "orders", g.addresses(), 1, 1)
	w.waitAcks(20)
	successor := webhookEmitter("new", newHook.url(), "")
	_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", "", successor), client.PutOptions{})
	require.ErrorContains(t, err, "draining: true")

	putOrders(t, c, "", successor, webhookEmitter("old", oldHook.url(), `"draining":true`))
	waitRow(t, c, "old", func(r apitype.LedgerRow) bool { return r.Draining && r.Filtered > 0 })
	release()
	require.Zero(t, waitRow(t, c, "old", func(r apitype.LedgerRow) bool { return r.Removed }).Discarded)
	putOrders(t, c, "", successor)
	acked := w.halt()
	waitDelivered(t, c, "orders")
	atOld, atNew := oldHook.takenIDs(t), newHook.takenIDs(t)
	for id := range acked {
		require.NotEqual(t, atOld[id], atNew[id], "exactly one destination gets %s", id)
	}
}

func TestSixtyFiltersChangeWhileTheLeaderIsKilled(t *testing.T) {
	systems.Only(t)
	g := startGroup(t, options{})
	c := g.client()

	var hooks []*receiver
	var want []map[string]bool
	for range 60 {
		hooks, want = append(hooks, startReceiver(t)), append(want, map[string]bool{})
	}

	for round := range scale(t, 14, 4) {
		var emitters []string
		for i, hook := range hooks {
			emitters = append(emitters, webhookEmitter(fmt.Sprint("e", i), hook.url(),
				fmt.Sprintf(`"filter":"(data.n + %d) %% 60 == %d","batch":{"events":%d}`, round, i, 1+i%2*200)))
		}
		putOrders(t, c, "", emitters...)

		if round == 2 {
			g.leader().Kill() // its emitters decide the next events only after the next change
		}

		sendByID(t, c, "orders", batch("w", 600*round, 600))
		// The filter of emitter i selects event n if (n + round) % 60 == i.
		for n := 600 * round; n < 600*(round+1); n++ {
			want[(n+round)%60][fmt.Sprint("w-", n)] = true
		}
		waitRow(t, c, "e0", func(r apitype.LedgerRow) bool { return r.Owner != "" })
	}

	waitDelivered(t, c, "orders")
	for i, hook := range hooks {
		require.Equal(t, want[i], hook.takenIDs(t), "emitter %d", i)
	}
}

func TestADeadDestinationRetainsOnlyItsFilteredEvents(t *testing.T) {
	systems.Only(t)
	g := startGroup(t, options{Size: 1, Single: true, SegmentBytes: "1MiB", SnapshotBytes: "1MiB", TrailingEntries: 16})
	c, node, hooks := g.client(), g.nodes[0], []*receiver{startReceiver(t), startReceiver(t)}

	var emitters []string
	for i, hook := range hooks {
		hook.respondWith(503)
		emitters = append(emitters, webhookEmitter(fmt.Sprint("e", i), hook.url(),
			fmt.Sprintf(`"filter":"event.id.endsWith('50')","batch":{"events":%d,"linger":"5s"},%s`, 1+i*299, quickRetries)))
	}
	putOrders(t, c, `"retention":{"keep":"0s"}`, emitters...)

	sent := 0
	wait.For(t, "the log is a quarter of the events", func() error {
		sendByID(t, c, "orders", noisyBatch(sent, 100, 4<<10))
		sent += 100
		if size := dirSize(t, filepath.Join(node.DataDir, "wal")); size > int64(sent<<10) {
			return fmt.Errorf("%d bytes of log for %d events", size, sent)
		}
		return nil
	})

	node.Kill() // the next owner has no event in memory
	node.Start()
	for _, hook := range hooks {
		hook.respondWith(200)
	}

	waitDelivered(t, c, "orders")
	for _, hook := range hooks {
		require.Len(t, hook.takenIDs(t), sent/100)
	}
}
